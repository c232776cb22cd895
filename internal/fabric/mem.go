package fabric

import (
	"strings"
	"unsafe"
)

// Alloc returns n zeroed bytes, 64-byte aligned as Register requires.
func Alloc(n int) []byte {
	words := make([]uint64, (n+64)/8+1)
	b := unsafe.Slice((*byte)(unsafe.Pointer(unsafe.SliceData(words))), len(words)*8)
	skip := int(-uintptr(unsafe.Pointer(unsafe.SliceData(b))) & 63)
	return b[skip : skip+n : skip+n]
}

// AllocUninit is like Alloc but leaves the contents unspecified. It avoids touching the memory,
// because zeroing or faulting in megabytes takes many milliseconds.
func AllocUninit(n int) []byte {
	var b strings.Builder // the only way to get heap memory that the runtime does not zero
	b.Grow(n + 64)
	b.WriteByte(0)
	start := unsafe.StringData(b.String())
	skip := int(-uintptr(unsafe.Pointer(start)) & 63)
	return unsafe.Slice(start, skip+n)[skip : skip+n : skip+n]
}

// Words reinterprets b, which must be 8-byte aligned, as 8-byte words without copying. A trailing
// partial word is omitted.
func Words(b []byte) []uint64 {
	return unsafe.Slice((*uint64)(unsafe.Pointer(unsafe.SliceData(b))), len(b)/8)
}

// Aligned reports whether b is 64-byte aligned, as Register requires.
func Aligned(b []byte) bool {
	return len(b) == 0 || uintptr(unsafe.Pointer(unsafe.SliceData(b)))&63 == 0
}
