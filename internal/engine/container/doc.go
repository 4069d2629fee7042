// Package container runs each sandbox as a container on the host's kernel, with runc. It saves files, but never memory.
//
// The package owns one directory per guest below Config.Root, the guests' loop devices and their cgroups. It knows nothing about images,
// addresses or projects beyond a Spec. The host's kernel parses a guest's image and disk, so the caller must trust both.
//
// # Guest layout
//
// The root is an overlay of the EROFS image and an ext4 disk, the file "disk" in the guest's directory. Each guest has its own range of user
// and group IDs. The image, the disk and volumes are idmapped into it, so they store the guest's IDs and can move to another range.
//
// All mounts are made in a mount namespace that ends with the start. So does runc's state: afterwards the engine needs only the pidfd of the
// first process and the cgroup. When that process exits, the kernel unmounts everything and frees the loop devices.
//
// # Crash recovery
//
// A guest's record is written once runc has returned, see engine.Registry. Stop kills a guest without a record through its cgroup. The disk
// keeps its name until Stop, so Salvage finds it also after a power failure. Its loop device holds a lock on it, which prevents a second mount.
//
// # Concurrency
//
// An Engine is safe for concurrent use under the rules of package engine. No lock is held while another is taken. Each guest has one
// goroutine that waits for its exit.
package container
