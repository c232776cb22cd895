package mountpoint

import (
	"sync"

	"golang.org/x/sys/unix"
)

// PinNamespace keeps a descriptor of the process's mount namespace open until the process ends or calls
// execve(2). Every process that may have a FUSE connection open must call it.
//
// When the last process of a mount namespace exits, the kernel unmounts the namespace's filesystems before it
// releases the files of the process. The unmount of a fuseblk filesystem waits until the server answers
// DESTROY or the connection is closed. So a server that was killed in a container would wait for itself, for
// ever. With the descriptor, the namespace ends only after the process's files.
func PinNamespace() { pinNamespace() }

var pinNamespace = sync.OnceFunc(func() {
	_, _ = unix.Open("/proc/self/ns/mnt", unix.O_RDONLY|unix.O_CLOEXEC, 0) // without /proc, no mount is a fuseblk
})
