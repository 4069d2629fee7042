// The tests of the job's task, which is to implement CRC-32. Usage: test CASES <INPUT
// Each case prints a checksum that the client verifies. The exit code is 1 if the solution is wrong.
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>

uint32_t checksum(uint32_t crc, const unsigned char *data, size_t size);

static unsigned char data[2 << 20];

int main(int argc, char **argv) {
	size_t size = fread(data, 1, sizeof data, stdin);
	if (argc != 2 || size == 0)
		return 2;
	for (size_t i = size; i < sizeof data; i++)
		data[i] = data[i - size];
	uint32_t crc = 0;
	for (int n = 1; n <= atoi(argv[1]); n++) {
		crc = checksum(crc, data, sizeof data);
		printf("%d %08x\n", n, crc);
		fflush(stdout);
	}
	return checksum(0, (const unsigned char *)"123456789", 9) != 0xcbf43926;
}
