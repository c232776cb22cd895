package node

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"

	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/views"

	"golang.org/x/sys/unix"
)

// What a node remembers beside log and index: the view it is in, and the latest moment that it answered
// questions about.
const (
	viewName  = "view"
	floorName = "floor"
	lostName  = "lost" // is there while a node that has lost its log is in no view
)

// viewFile holds the view state. It is written in place, for a change of views waits for that several times: one
// fdatasync(2) of a block that is there already takes a fraction of what a new file does, with its name.
//
// There are two slots, written in turn, so that a crash while one is written leaves the other. In each the state
// stands twice, so that a bit that rots does not bring back the state before, with which the node would break its word. For the same reason
// the file is there, and as long as it will ever be, before the directory is a node's: one that is missing or cut is damaged.
//
//	at (2*slot + copy) * viewPlace:  CRC-32C of what follows u32 | number of the saving u64 | length u32 | state
type viewFile struct {
	file  *os.File
	saved uint64 // the number of the last saving
}

const (
	viewPlace = 256 << 10 // more than a state of MaxNodes nodes takes
	viewHead  = 4 + 8 + 4
	viewSize  = 4 * viewPlace
)

// loadView returns the view state that was saved last, the zero value for a new node, and the number of that saving. It fails with a
// forgottenError if that is lost.
func (d *DataDir) loadView() (v views.PersistentState, saved uint64, err error) {
	path := filepath.Join(d.Path, viewName)
	b, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return v, 0, errs.Wrap(errs.IO, err, "read the view state")
	}
	var body []byte
	for at := 0; at < len(b) && len(b) == viewSize; at += viewPlace {
		if number, state, ok := viewAt(b[at:]); ok && number > saved {
			saved, body = number, state
		}
	}
	if saved == 0 {
		return v, 0, &forgottenError{damaged(path)}
	}
	if v, err = views.DecodePersistentState(body); err != nil {
		err = errs.Wrap(errs.KindOf(err), err, "%s", path)
	}
	return v, saved, err
}

// forgottenError says that what the node has promised to the others is lost. With what it had promised before, it would break its word.
type forgottenError struct{ error }

func (f *forgottenError) Unwrap() error { return f.error }

// makeView writes the view state of a node that has promised nothing.
func makeView(dir string) error {
	b, state := make([]byte, viewSize), encodeView(views.PersistentState{}, 1)
	copy(b, state)
	copy(b[viewPlace:], state)
	return replaceFile(filepath.Join(dir, viewName), b)
}

// completeView brings a view state of before format 9, which grew with the first savings, to its length. The older program can still read it.
func (id whose) completeView(dir string) error {
	if id.Format >= 9 {
		return nil
	}
	path := filepath.Join(dir, viewName)
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return makeView(dir)
	}
	if err != nil {
		return errs.Wrap(errs.IO, err, "read the view state")
	}
	return replaceFile(path, append(b, make([]byte, max(0, viewSize-len(b)))...))
}

// logLost reports whether the log is gone of a node that was in a view: it was damaged, perhaps, and removed. The node gets
// everything from the others, but until it is in a view again it must not be taken for one that has all that was persisted
// everywhere, however often it starts.
func (d *DataDir) logLost() (bool, error) {
	if d.lostNoted() {
		return true, nil
	}
	gone, err := d.logGone()
	if err != nil || !gone {
		return false, err
	}
	return true, d.loseLog()
}

// lostNoted reports whether it was noted that the log is not the one with which the node was in a view.
func (d *DataDir) lostNoted() bool {
	_, err := os.Stat(filepath.Join(d.Path, lostName))
	return err == nil
}

// logGone reports whether a node that was in a view has no log. Who opens one makes it, so this comes before.
func (d *DataDir) logGone() (bool, error) {
	segments, err := os.ReadDir(d.Segments())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, errs.Wrap(errs.IO, err, "look at the log")
	}
	if len(segments) > 0 {
		return false, nil
	}
	v, _, err := d.loadView()
	return err == nil && v.View.ID > 0, err
}

// loseLog takes note that the log is not the one with which the node was in a view. Copies of the index refer to that one.
func (d *DataDir) loseLog() error {
	if err := dropCheckpoints(d.Path, 0); err != nil {
		return err
	}
	return replaceFile(filepath.Join(d.Path, lostName), []byte("The log of this node is gone. It gets everything from the others.\n"))
}

// logFound takes note that the node is in a view again.
func (d *DataDir) logFound() error {
	if err := os.RemoveAll(filepath.Join(d.Path, asideName)); err != nil { // first, for nobody looks for it later
		return errs.Wrap(errs.IO, err, "remove the log that was set aside")
	}
	if err := os.Remove(filepath.Join(d.Path, lostName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return errs.Wrap(errs.IO, err, "take note that the log is there again")
	}
	return nil
}

// viewAt returns the state at a place in the file.
func viewAt(b []byte) (number uint64, state []byte, ok bool) {
	le := binary.LittleEndian
	if len(b) < viewHead || uint64(le.Uint32(b[12:])) > uint64(len(b)-viewHead) {
		return 0, nil, false
	}
	b = b[:viewHead+le.Uint32(b[12:])]
	return le.Uint64(b[4:]), b[viewHead:], crc32.Checksum(b[4:], castagnoli) == le.Uint32(b)
}

// openView opens the file for saving. What was saved last is written again, to its place: of the two copies one may have rotted. And if the process
// before this one ended because that could not be persisted, the operating system may show what the disk does not have (N5 of nvm).
func (d *DataDir) openView() (*viewFile, views.PersistentState, error) {
	path := filepath.Join(d.Path, viewName)
	v, saved, err := d.loadView()
	if err != nil {
		return nil, v, err
	}
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, v, errs.Wrap(errs.IO, err, "open the view state")
	}
	f := &viewFile{file, saved - 1}
	if err := f.save(v); err != nil {
		return nil, v, errors.Join(err, f.close())
	}
	return f, v, nil
}

func encodeView(v views.PersistentState, number uint64) []byte {
	le := binary.LittleEndian
	state := v.Encode()
	b := append(le.AppendUint32(le.AppendUint64(make([]byte, 4, viewHead+len(state)), number), uint32(len(state))), state...)
	le.PutUint32(b, crc32.Checksum(b[4:], castagnoli))
	return b
}

// save makes the view state durable.
func (f *viewFile) save(v views.PersistentState) error {
	b := encodeView(v, f.saved+1)
	if len(b) > viewPlace {
		return errs.New(errs.TooLarge, "the view state takes %d bytes, there is room for %d", len(b), viewPlace)
	}
	f.saved++
	slot := int64(f.saved-1) % 2 * 2 * viewPlace // the first one is in slot 0, see makeView
	for _, at := range []int64{slot, slot + viewPlace} {
		if _, err := f.file.WriteAt(b, at); err != nil {
			return errs.Wrap(errs.IO, err, "write the view state")
		}
	}
	if err := unix.Fdatasync(int(f.file.Fd())); err != nil {
		return errs.Wrap(errs.IO, err, "persist the view state")
	}
	return nil
}

func (f *viewFile) close() error { return f.file.Close() }

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// floorFile holds a moment. It is written in place and not synced: it must survive the end of the process, and
// after a loss of power nobody remembers what was answered.
type floorFile struct{ file *os.File }

// openFloor returns the file and the moment in it. One that fails its checksum, as after a loss of power, counts
// as none.
func (d *DataDir) openFloor() (*floorFile, hlc.Timestamp, error) {
	f, err := os.OpenFile(filepath.Join(d.Path, floorName), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, 0, errs.Wrap(errs.IO, err, "open the floor")
	}
	var b [12]byte
	if n, _ := f.ReadAt(b[:], 0); n == len(b) && crc32.Checksum(b[:8], castagnoli) == binary.LittleEndian.Uint32(b[8:]) {
		return &floorFile{f}, hlc.Timestamp(binary.LittleEndian.Uint64(b[:])), nil
	}
	return &floorFile{f}, 0, nil
}

// save replaces the moment.
func (f *floorFile) save(t hlc.Timestamp) error {
	var b [12]byte
	binary.LittleEndian.PutUint64(b[:], uint64(t))
	binary.LittleEndian.PutUint32(b[8:], crc32.Checksum(b[:8], castagnoli))
	if _, err := f.file.WriteAt(b[:], 0); err != nil {
		return errs.Wrap(errs.IO, err, "write the floor")
	}
	return nil
}

func (f *floorFile) close() error { return f.file.Close() }

// damaged is the error for a small file that fails its checksum.
func damaged(path string) error {
	return errs.New(errs.Corrupt, "%s is damaged", path)
}
