//go:build race

package tcp

import (
	"runtime"
	"unsafe"
)

// The race detector cannot see raw system calls. The functions in this file add the annotations
// that package syscall would: a happens-before edge from a socket write to the read, through
// ioSync, and the memory ranges that the kernel accessed.

var ioSync int64

func raceRelease() { runtime.RaceReleaseMerge(unsafe.Pointer(&ioSync)) }
func raceAcquire() { runtime.RaceAcquire(unsafe.Pointer(&ioSync)) }

func raceReads(p []byte) {
	if len(p) > 0 {
		runtime.RaceReadRange(unsafe.Pointer(unsafe.SliceData(p)), len(p))
	}
}

func raceWrites(p []byte) {
	if len(p) > 0 {
		runtime.RaceWriteRange(unsafe.Pointer(unsafe.SliceData(p)), len(p))
	}
}
