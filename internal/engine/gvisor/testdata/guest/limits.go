package main

import (
	"fmt"
	"strconv"
	"syscall"
)

// manyFiles creates empty files below a directory, 1,000 in each subdirectory. It returns their number and the first error.
func manyFiles(args []string) string {
	want, _ := strconv.Atoi(args[1])
	_ = syscall.Mkdir(args[0], 0o755)
	for i := range want {
		dir := fmt.Sprint(args[0], "/", i/1000)
		if i%1000 == 0 {
			if err := syscall.Mkdir(dir, 0o755); err != nil {
				return fmt.Sprint(i, " ", err)
			}
		}
		if err := syscall.Mknod(fmt.Sprint(dir, "/file-", i%1000, ".js"), syscall.S_IFREG|0o644, 0); err != nil {
			return fmt.Sprint(i, " ", err)
		}
	}
	return fmt.Sprint(want, " ok")
}
