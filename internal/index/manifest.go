package index

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"dfs/internal/leaf/errs"
)

// checkManifest fails with errs.Corrupt if Pebble would open the store in dir without some of its tables.
//
// Pebble takes a directory without a manifest marker for a new store, and a damaged record of the manifest for
// the end of that file. It then deletes the tables that it does not know of. Those may hold the only copy of
// rows whose records the log has dropped, so the damage must be found before Pebble opens the store.
func checkManifest(fs vfs.FS, dir string) error {
	names, err := fs.List(dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(names, func(name string) bool { return strings.HasSuffix(name, ".sst") }) {
		return nil // a crash may have interrupted the creation of the store
	}
	store, err := pebble.Peek(dir, fs)
	if err != nil {
		return err
	}
	if !store.Exists {
		return errs.New(errs.Corrupt, "it has tables, but no marker of its manifest")
	}
	f, err := fs.Open(store.ManifestFilename)
	if err != nil {
		return err
	}
	manifest, err := io.ReadAll(f)
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	if at, damaged := findDamage(manifest); damaged {
		return errs.New(errs.Corrupt, "%s is damaged at offset %d", store.ManifestFilename, at)
	}
	return nil
}

// A manifest is a sequence of pieces, none of which crosses the end of a block. The header of a piece has a
// checksum of 4 bytes, a length of 2 and a type of 1. Pebble's package record describes the format.
const (
	manifestBlock = 32 << 10
	pieceHeader   = 7
	wholePiece    = 1 // the type of a piece that is a whole record
	firstPiece    = 2 // the type of the first of several pieces
)

// findDamage returns the offset of the first invalid piece in a manifest, if another record begins after it.
// Pebble syncs each record before it writes the next, so a crash can tear only the last.
func findDamage(manifest []byte) (at int, damaged bool) {
	for {
		if left := manifestBlock - at%manifestBlock; left < pieceHeader {
			at += left // padding
		}
		length := validPiece(manifest, at)
		if length == 0 {
			break
		}
		at += length
	}
	for later := at + 1; later+pieceHeader <= len(manifest); later++ {
		kind := manifest[later+pieceHeader-1]
		if (kind == wholePiece || kind == firstPiece) && validPiece(manifest, later) > 0 {
			return at, true
		}
	}
	return 0, false
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// validPiece returns the length of the piece at an offset, with its header, or 0 if there is no intact one.
func validPiece(manifest []byte, at int) int {
	if at+pieceHeader > len(manifest) {
		return 0
	}
	length := pieceHeader + int(binary.LittleEndian.Uint16(manifest[at+4:]))
	if at+length > len(manifest) || at%manifestBlock+length > manifestBlock {
		return 0
	}
	const maskDelta = 0xa282ead8 // the stored checksum is rotated, and increased by this
	sum := crc32.Checksum(manifest[at+pieceHeader-1:at+length], castagnoli)
	if (sum>>15|sum<<17)+maskDelta != binary.LittleEndian.Uint32(manifest[at:]) {
		return 0
	}
	return length
}
