// Package images measures pulls of generated image sets. The script compare, which `make load-images` runs, compares them with containerd's.
// BenchmarkSiblings shows how the cost of a pull changes as the set grows. Both need root.
package images
