// Package volumes measures what work costs in a volume, beside a sandbox's own disk and the machine's. It has benchmarks alone.
package volumes
