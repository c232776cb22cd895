package datadir

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"dfs/internal/host/smallfile"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/views"
)

// Files that hold the node's protocol state; see ViewFile and FloorFile.
const (
	viewName  = "view"
	floorName = "floor"
	lostName  = "lost" // exists from the loss of the log until the node is in a view again
)

// ViewFile stores the persistent view state. It is overwritten in place, because a view change
// waits for several saves, and fdatasync(2) of an allocated block is much faster than creating and
// renaming a file.
//
// Saves alternate between two slots, so a torn write leaves the previous state intact. Each slot
// holds two copies, so that bit rot cannot revert the node to the previous state and make it break
// a Paxos promise. For the same reason the file is created at full size before the identity: a
// missing or short file is always corruption.
//
// Each copy starts at (2*slot + copy) * viewCopySize:
//
//	CRC-32C of the rest u32 | sequence number u64 | length u32 | state
type ViewFile struct {
	openFile
	seq   uint64 // sequence number of the last save
	saved []byte // a copy, as that save wrote it
}

const (
	viewCopySize   = 256 << 10 // enough for config.MaxNodes nodes and multicast.MaxPendingRanges
	viewHeaderSize = 4 + 8 + 4
	viewFileSize   = 4 * viewCopySize
)

// loadView returns the last saved view state, which is zero for a new node, and its sequence
// number. It fails with a viewLostError if there is no valid copy.
func (d *Dir) loadView() (v views.PersistentState, seq uint64, err error) {
	path := filepath.Join(d.Path, viewName)
	b, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return v, 0, errs.Wrap(errs.IO, err, "read the view state")
	}
	var body []byte
	for at := 0; at < len(b) && len(b) == viewFileSize; at += viewCopySize {
		if number, state, ok := decodeView(b[at:]); ok && number > seq {
			seq = number
			body = state
		}
	}
	if seq == 0 {
		return v, 0, &viewLostError{damaged(path)}
	}
	if v, err = views.DecodePersistentState(body); err != nil {
		err = errs.Wrap(errs.KindOf(err), err, "%s", path)
	}
	return v, seq, err
}

// viewLostError reports that the view state, and with it the node's Paxos promises, is lost.
type viewLostError struct{ error }

func (f *viewLostError) Unwrap() error { return f.error }

// createViewFile writes an empty view state.
func createViewFile(dir string) error {
	b := make([]byte, viewFileSize)
	state := encodeView(views.PersistentState{}, 1)
	copy(b, state)
	copy(b[viewCopySize:], state)
	return smallfile.Replace(filepath.Join(dir, viewName), b)
}

// decodeView parses and verifies the copy at the start of b.
func decodeView(b []byte) (number uint64, state []byte, ok bool) {
	le := binary.LittleEndian
	if len(b) < viewHeaderSize || uint64(le.Uint32(b[12:])) > uint64(len(b)-viewHeaderSize) {
		return 0, nil, false
	}
	b = b[:viewHeaderSize+le.Uint32(b[12:])]
	return le.Uint64(b[4:]), b[viewHeaderSize:], crc32.Checksum(b[4:], castagnoli) == le.Uint32(b)
}

// OpenView opens the view file and returns the last saved state. It rewrites that state in place,
// for two reasons: one copy may be corrupt, and after a failed sync in the previous process the
// page cache may hold data that is not on disk (nvm, N5).
func (d *Dir) OpenView() (*ViewFile, views.PersistentState, error) {
	path := filepath.Join(d.Path, viewName)
	v, seq, err := d.loadView()
	if err != nil {
		return nil, v, err
	}
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, v, errs.Wrap(errs.IO, err, "open the view state")
	}
	f := &ViewFile{openFile: openFile{file: file}, seq: seq - 1}
	if err := f.Save(v); err != nil {
		return nil, v, errors.Join(err, f.Close())
	}
	return f, v, nil
}

func encodeView(v views.PersistentState, seq uint64) []byte {
	le := binary.LittleEndian
	state := v.Encode()
	b := make([]byte, 4, viewHeaderSize+len(state))
	b = le.AppendUint64(b, seq)
	b = le.AppendUint32(b, uint32(len(state)))
	b = append(b, state...)
	le.PutUint32(b, crc32.Checksum(b[4:], castagnoli))
	return b
}

// Save makes the view state durable.
func (f *ViewFile) Save(v views.PersistentState) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	b := encodeView(v, f.seq+1)
	if len(b) > viewCopySize {
		return errs.New(errs.TooLarge, "the view state takes %d bytes, the limit is %d", len(b), viewCopySize)
	}
	f.seq++
	f.saved = b
	slot := int64(f.seq-1) % 2 * 2 * viewCopySize // sequence number 1 is in slot 0
	for _, at := range []int64{slot, slot + viewCopySize} {
		if _, err := f.file.WriteAt(b, at); err != nil {
			return errs.Wrap(errs.IO, err, "write the view state")
		}
	}
	if err := unix.Fdatasync(int(f.file.Fd())); err != nil {
		return errs.Wrap(errs.IO, err, "persist the view state in %s", f.file.Name())
	}
	return nil
}

// mend rewrites the file if it is damaged; see openFile.mendLocked.
func (f *ViewFile) mend(verify bool) (path string, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	intact := func(b []byte) bool {
		ok := len(b) == viewFileSize
		for i := uint64(0); i < 4 && ok; i++ {
			if c := b[i*viewCopySize:]; i/2 == (f.seq-1)%2 {
				ok = bytes.HasPrefix(c, f.saved)
			} else if f.seq > 1 {
				_, _, ok = decodeView(c)
			}
		}
		return ok
	}
	return f.mendLocked(verify, intact, func() []byte {
		return bytes.Repeat(slices.Concat(f.saved, make([]byte, viewCopySize-len(f.saved))), 4)
	})
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// ResetLostViewState replaces a lost view state with an empty one. The node keeps its log, but its
// peers treat it as if it had lost its disk, and do not rely on its earlier promises (views, V7).
func (d *Dir) ResetLostViewState(r *Roster, log *slog.Logger) error {
	var lost *viewLostError
	if _, _, err := d.loadView(); !errors.As(err, &lost) {
		return err
	}
	if len(r.Others()) == 0 && r.hadOthers() { // it would fork the cluster
		err := errs.Wrap(errs.Corrupt, lost, "node %d has lost the list of cluster members", r.self)
		return hint.Add(err, "on another node: dfs node replace %d   (then join with that token and a new directory)",
			r.self)
	}
	log.Warn("persistent view state is lost; rejoining with empty view state", "err", lost)
	return createViewFile(d.Path)
}
