package mountcall

import (
	"encoding/binary"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// IoctlLostRanges asks a regular file that is open for reading which of its bytes were lost with the
// last replica of a group. Its page has little-endian uint64s. The first is the offset from which to
// search, and the mount replaces it by the offset at which to continue, or by 0 at the end of the file.
// An offset and a length follow for each range. The result is the number of ranges.
const IoctlLostRanges = 3<<30 | PageSize<<16 | 0xdf<<8 | 4

// MaxLostRanges is the number of ranges that fit into a page.
const MaxLostRanges = (PageSize - 8) / 16

// A Range is Len bytes at offset Off in a file.
type Range struct{ Off, Len int64 }

// PutLostRanges fills in the page of IoctlLostRanges.
func PutLostRanges(page []byte, ranges []Range, next int64) {
	clear(page)
	b := binary.LittleEndian.AppendUint64(page[:0], uint64(next))
	for _, r := range ranges {
		b = binary.LittleEndian.AppendUint64(b, uint64(r.Off))
		b = binary.LittleEndian.AppendUint64(b, uint64(r.Len))
	}
}

// LostRanges returns the ranges of an open file that cannot be read because they are lost, in ascending
// order. It fails with ENOTTY if the file is not in a dfs, or if its mount is of the release 0.1.0.
func LostRanges(f *os.File) (ranges []Range, _ error) {
	page := make([]byte, PageSize)
	for {
		count, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), IoctlLostRanges, uintptr(unsafe.Pointer(&page[0])))
		if errno != 0 {
			return nil, &os.PathError{Op: "find the lost ranges of", Path: f.Name(), Err: errno}
		}
		for i := range min(int(count), MaxLostRanges) {
			b := page[8+16*i:]
			r := Range{Off: int64(binary.LittleEndian.Uint64(b)), Len: int64(binary.LittleEndian.Uint64(b[8:]))}
			if last := len(ranges) - 1; last >= 0 && ranges[last].Off+ranges[last].Len == r.Off {
				ranges[last].Len += r.Len
			} else {
				ranges = append(ranges, r)
			}
		}
		if binary.LittleEndian.Uint64(page) == 0 {
			return ranges, nil
		}
	}
}
