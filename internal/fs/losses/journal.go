package losses

import (
	"encoding/binary"
	"hash/crc32"
	"io"
	"log/slog"
	"math"
	"slices"
	"time"

	"github.com/fxamacker/cbor/v2"

	"dfs/internal/leaf/ids"
)

// A File stores the journal of a Ledger. An *os.File is one.
type File interface {
	io.WriterAt
	Truncate(size int64) error
}

// A journal is the state of a Ledger, followed by the notes of its unconfirmed changes:
//
//	journal = record(state) { record(note) } end
//	record  = length(4) checksum(4) CBOR(length)
//	end     = a length of 0
//
// The integers are little-endian, and the checksum is the CRC-32 of the CBOR. Bytes after the end are left over from
// earlier writes. Every update is one write, which includes the new end. If a process is killed in the middle of a
// write, the reader finds a bad checksum or notes that are out of date. Both only lead to more errors.
type journal struct {
	file File // nil if there is none, or after Ledger.Close
	log  *slog.Logger

	notesAt int64 // the offset of the first note
	end     int64 // the offset of the end
	broken  bool  // a write has failed, and only journal.write can repair that
}

// A note describes unconfirmed changes.
type note struct {
	_ struct{} `cbor:",toarray"`

	Since      time.Duration // none of the changes has returned before this time
	Sessions   []uint32      // of their makers, and of the makers' ancestors
	Inodes     []ids.Ino     // the files, and the directories whose entries have changed
	Everybody  bool          // Sessions is incomplete
	Everywhere bool          // Inodes is incomplete
}

func (n *note) isEmpty() bool {
	return len(n.Sessions) == 0 && len(n.Inodes) == 0 && !n.Everybody && !n.Everywhere
}

// merge adds the changes of another note.
func (n *note) merge(other note) {
	if n.isEmpty() || other.Since < n.Since {
		n.Since = other.Since
	}
	n.Sessions = append(n.Sessions, other.Sessions...)
	n.Inodes = append(n.Inodes, other.Inodes...)
	n.Everybody = n.Everybody || other.Everybody
	n.Everywhere = n.Everywhere || other.Everywhere
}

const (
	lengthSize = 4
	headerSize = lengthSize + crc32.Size
)

var (
	encoding, _ = cbor.EncOptions{Time: cbor.TimeRFC3339Nano}.EncMode()
	decoding, _ = cbor.DecOptions{MaxArrayElements: math.MaxInt32, MaxMapPairs: math.MaxInt32}.DecMode()
)

func appendRecord(b []byte, v any) []byte {
	body, err := encoding.Marshal(v)
	if err != nil {
		panic(err) // the types are fixed
	}
	return appendEncoded(b, body)
}

func appendEncoded(b, body []byte) []byte {
	b = binary.LittleEndian.AppendUint32(b, uint32(len(body)))
	b = binary.LittleEndian.AppendUint32(b, crc32.ChecksumIEEE(body))
	return append(b, body...)
}

func appendNote(b []byte, n note) []byte {
	if n.isEmpty() {
		return b
	}
	return appendRecord(b, &n)
}

// EmptyJournal returns the contents of a journal that no Ledger has used.
func EmptyJournal() []byte {
	return binary.LittleEndian.AppendUint32(appendRecord(nil, new(state)), 0)
}

// write replaces the whole journal.
func (j *journal) write(s *state, n note) {
	if j.file == nil {
		return
	}
	b := appendRecord(nil, s)
	j.notesAt = int64(len(b))
	j.writeAt(appendNote(b, n), 0)
}

// replaceNotes replaces all notes with one. The journal must not be broken.
func (j *journal) replaceNotes(n note) {
	if j.file != nil {
		j.writeAt(appendNote(nil, n), j.notesAt)
	}
}

// append adds a note, unless the journal is broken.
func (j *journal) append(n note) {
	if j.file != nil && !j.broken {
		j.writeAt(appendNote(nil, n), j.end)
	}
}

// writeAt writes records and the end. If that fails, it empties the file, which works on a full disk too. The next
// Ledger then reports a loss to everybody.
func (j *journal) writeAt(records []byte, off int64) {
	j.end = off + int64(len(records))
	_, err := j.file.WriteAt(binary.LittleEndian.AppendUint32(records, 0), off)
	if err != nil && !j.broken {
		j.log.Warn("cannot record the unconfirmed changes; after a restart, every job may get an error", "err", err)
	}
	j.broken = err != nil
	if j.broken {
		_ = j.file.Truncate(0) // if that fails too, the next Ledger cannot open the file for writing either
	}
}

// readRecord decodes the record at the start of b into v, and returns the rest of b.
func readRecord(b []byte, v any) (rest []byte, ok bool) {
	if len(b) < headerSize {
		return nil, false
	}
	length := uint64(binary.LittleEndian.Uint32(b))
	checksum := binary.LittleEndian.Uint32(b[lengthSize:])
	b = b[headerSize:]
	if length > uint64(len(b)) || crc32.ChecksumIEEE(b[:length]) != checksum {
		return nil, false
	}
	return b[length:], decoding.Unmarshal(b[:length], v) == nil
}

// decodeJournal returns the state in a journal, and the sum of its notes. It returns neither if saved is nil or from
// another boot. If saved is damaged, the note covers everybody and everything.
func decodeJournal(saved []byte, boot string) (s state, left note) {
	if saved == nil {
		return state{}, note{}
	}
	unknown := note{Everybody: true, Everywhere: true}
	rest, ok := readRecord(saved, &s)
	if !ok || slices.Contains(s.Losses, nil) {
		return state{}, unknown
	}
	if s.Boot != boot {
		return state{}, note{}
	}
	for len(rest) < lengthSize || binary.LittleEndian.Uint32(rest) != 0 {
		var n note
		rest, ok = readRecord(rest, &n)
		if !ok {
			return s, unknown
		}
		left.merge(n)
	}
	slices.Sort(left.Sessions)
	left.Sessions = slices.Compact(left.Sessions)
	return s, left
}
