package nvm

import (
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// mapSync maps the first n bytes of f with MAP_SYNC, so that flushing the CPU cache is enough to
// make a store durable. It fails if the file does not support DAX; see mmap(2).
func mapSync(f *os.File, n int, writable bool) (mem []byte, err error) {
	prot := unix.PROT_READ
	if writable {
		prot |= unix.PROT_WRITE
	}
	err = withFD(f, func(fd int) error {
		mem, err = unix.Mmap(fd, 0, n, prot, unix.MAP_SHARED_VALIDATE|unix.MAP_SYNC)
		return err
	})
	return mem, err
}

// These functions are implemented in dax_linux_amd64.s. p and dst must be aligned to a cache line,
// and lines must be at least 1.
func cpuid(leaf, sub uint32) (a, b, c, d uint32)
func flushCLWB(p unsafe.Pointer, lines int)
func flushCLFLUSHOPT(p unsafe.Pointer, lines int)
func flushCLFLUSH(p unsafe.Pointer, lines int)
func streamLines(dst, src unsafe.Pointer, lines int)
func storeFence()

// cpuFlusher implements flusher with x86-64 instructions.
type cpuFlusher struct {
	flushLines func(p unsafe.Pointer, lines int)
}

// findFlusher selects the best flush instruction that the CPU supports, or returns the reason why
// there is none. CLWB keeps the line cached, CLFLUSHOPT evicts it, and CLFLUSH also serializes the
// flushes.
func findFlusher() (flusher, string) {
	if maxLeaf, _, _, _ := cpuid(0, 0); maxLeaf >= 7 {
		_, b, _, _ := cpuid(7, 0)
		switch {
		case b>>24&1 != 0:
			return cpuFlusher{flushCLWB}, ""
		case b>>23&1 != 0:
			return cpuFlusher{flushCLFLUSHOPT}, ""
		}
	}
	if _, _, _, d := cpuid(1, 0); d>>19&1 != 0 {
		return cpuFlusher{flushCLFLUSH}, ""
	}
	return nil, "the processor has no CLFLUSH"
}

func (cpuFlusher) store(dst, src []byte) { copy(dst, src) }

func (cpuFlusher) stream(dst, src []byte) {
	streamLines(unsafe.Pointer(&dst[0]), unsafe.Pointer(&src[0]), len(dst)/cacheLine)
}

func (c cpuFlusher) flush(dst []byte) {
	first := uintptr(unsafe.Pointer(&dst[0])) % cacheLine
	c.flushLines(unsafe.Pointer(uintptr(unsafe.Pointer(&dst[0]))-first), (int(first)+len(dst)+cacheLine-1)/cacheLine)
}

func (cpuFlusher) fence() { storeFence() }
