package faults

import (
	"bytes"
	encoding "encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// A chore is one kind of step of a worker. It fails if a call fails, or if it reads anything but what was written.
type chore struct {
	name  string
	every int // the number of rounds from one step to the next
	do    func(*worker) error
}

var chores = []chore{
	{"replace a file", 1, (*worker).replace},
	{"write and fsync", 1, (*worker).overwrite},
	{"read a remote file", 1, (*worker).readRemote},
	{"count under a lock", 2, (*worker).count},
	{"append to a log", 2, (*worker).appendLine},
	{"read history", 4, (*worker).readHistory},
	{"make a tree", 10, (*worker).makeTree},
	{"snapshot", 10, (*worker).snapshot},
}

// The pace and the working set of a worker.
const (
	roundPeriod  = time.Second
	slotCount    = 32
	maxSlotSize  = 256 << 10
	databaseSize = 2 << 20
	treeFiles    = 60 // enough for write-back
	maxLogSize   = 16 << 10
	logLineSize  = 100
)

// A worker is the "work" agent: the programs of one machine in TestLongRun. The worker has a directory of its own,
// and shares a counter and a log with the other workers.
type worker struct {
	rng    *rand.Rand
	shared string
	home   string
	peers  int

	database *os.File
	expected []byte // the contents of database
	counted  uint64 // the latest value that the worker has given the counter

	pastAt       time.Time // a moment at which the file "past" had pastContents
	pastContents []byte
	snapshots    int
}

// work runs a worker until its input ends. The arguments are the shared directory, the worker's number, the number of
// workers and a seed. work prints the index of the chore and the milliseconds of each step.
func work(args []string) error {
	peers, _ := strconv.Atoi(args[2])
	seed, _ := strconv.ParseUint(args[3], 10, 64)
	w := &worker{rng: rand.New(rand.NewPCG(seed, 0)), shared: args[0], home: filepath.Join(args[0], args[1]), peers: peers}
	if err := w.begin(); err != nil {
		return err
	}
	stop := stopRequested()
	for round := 0; ; round++ {
		for i, c := range chores {
			select {
			case <-stop:
				return w.database.Close()
			case <-time.After(roundPeriod / time.Duration(len(chores))):
			}
			if round%c.every != 0 {
				continue
			}
			began := time.Now()
			if err := c.do(w); err != nil {
				return fmt.Errorf("%s: %w", c.name, err)
			}
			fmt.Println(i, time.Since(began).Seconds()*1000)
		}
	}
}

func (w *worker) path(elem ...string) string { return filepath.Join(w.home, filepath.Join(elem...)) }

// begin removes what a worker that was killed has left, and opens the database.
func (w *worker) begin() (err error) {
	if err := errors.Join(os.MkdirAll(w.path("project"), 0o755), os.RemoveAll(w.path("tree"))); err != nil {
		return err
	}
	snapshots, err := os.ReadDir(w.path("project", "@snapshots"))
	for _, s := range snapshots {
		err = errors.Join(err, unix.Rmdir(w.path("project", "@snapshots", s.Name())))
	}
	if err != nil {
		return err
	}
	w.expected = w.newContents(databaseSize)
	w.database, err = os.Create(w.path("database"))
	if err == nil {
		_, err = w.database.Write(w.expected)
	}
	return err
}

// contentsOf returns bytes that begin with their own seed and length, so that any reader can verify them.
func contentsOf(seed uint64, size int) []byte {
	contents := make([]byte, size)
	encoding.BigEndian.PutUint64(contents, seed)
	encoding.BigEndian.PutUint64(contents[8:], uint64(size))
	_, _ = rand.NewChaCha8([32]byte(contents)).Read(contents[16:]) // it cannot fail
	return contents
}

const minContents = 32

func (w *worker) newContents(size int) []byte { return contentsOf(w.rng.Uint64(), size) }

func isIntact(contents []byte) bool {
	return len(contents) >= minContents &&
		bytes.Equal(contents, contentsOf(encoding.BigEndian.Uint64(contents), len(contents)))
}

func expectFile(path string, want []byte) error {
	got, err := os.ReadFile(path)
	if err == nil && !bytes.Equal(got, want) {
		return fmt.Errorf("%s has %d bytes that differ from the %d that were written", path, len(got), len(want))
	}
	return err
}

// replace saves a file as an editor does, so that inodes come and go.
func (w *worker) replace() error {
	contents := w.newContents(minContents + w.rng.IntN(maxSlotSize))
	slot := w.path(fmt.Sprint("slot", w.rng.IntN(slotCount)))
	return errors.Join(os.WriteFile(w.path("draft"), contents, 0o644), os.Rename(w.path("draft"), slot),
		expectFile(slot, contents))
}

// overwrite changes a file that stays open, and checks another part of the file.
func (w *worker) overwrite() error {
	const size = 16 << 10
	at := w.rng.IntN(databaseSize - size)
	copy(w.expected[at:], w.newContents(size))
	_, err := w.database.WriteAt(w.expected[at:at+size], int64(at))
	if err := errors.Join(err, w.database.Sync()); err != nil {
		return err
	}
	at = w.rng.IntN(databaseSize - size)
	got := make([]byte, size)
	_, err = w.database.ReadAt(got, int64(at))
	if err == nil && !bytes.Equal(got, w.expected[at:at+size]) {
		return fmt.Errorf("the database has wrong bytes after offset %d", at)
	}
	return err
}

// readRemote reads a file that another worker may be replacing.
func (w *worker) readRemote() error {
	path := filepath.Join(w.shared, fmt.Sprint(1+w.rng.IntN(w.peers)), fmt.Sprint("slot", w.rng.IntN(slotCount)))
	contents, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // nobody has written it yet
	}
	if err == nil && !isIntact(contents) {
		return fmt.Errorf("%s has %d bytes that nobody has written", path, len(contents))
	}
	return err
}

// count increments the counter of all workers.
func (w *worker) count() error {
	f, err := os.OpenFile(filepath.Join(w.shared, "counter"), os.O_CREATE|os.O_RDWR, 0o644)
	if err != nil {
		return err
	}
	defer f.Close() // it releases the lock
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX); err != nil {
		return err
	}
	var value [8]byte
	if _, err := f.ReadAt(value[:], 0); err != nil && err != io.EOF {
		return err
	}
	found := encoding.BigEndian.Uint64(value[:])
	if found < w.counted {
		return fmt.Errorf("the counter has gone back from %d to %d", w.counted, found)
	}
	w.counted = found + 1
	_, err = f.WriteAt(encoding.BigEndian.AppendUint64(nil, w.counted), 0)
	return errors.Join(err, f.Sync())
}

// appendLine appends to the log of all workers, checks the log, and removes it once it is full.
func (w *worker) appendLine() error {
	path := filepath.Join(w.shared, "log")
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	defer f.Close()
	line := w.newContents(logLineSize)
	if _, err := f.Write(line); err != nil {
		return err
	}
	log, err := io.ReadAll(io.NewSectionReader(f, 0, 2*maxLogSize))
	if err != nil {
		return err
	}
	for other := range slices.Chunk(log, logLineSize) {
		if !isIntact(other) {
			return errors.New("the log has a torn line")
		}
	}
	if !bytes.Contains(log, line) {
		return errors.New("the log lacks the line")
	}
	if len(log) > maxLogSize {
		if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) { // another worker may have been faster
			return err
		}
	}
	return nil
}

// readHistory overwrites a file, and reads the version that it has replaced.
func (w *worker) readHistory() error {
	contents := w.newContents(4096)
	if err := os.WriteFile(w.path("past"), contents, 0o644); err != nil {
		return err
	}
	if time.Since(w.pastAt) < longRunHistory/2 {
		moment := fmt.Sprintf("@t=%d.%09d", w.pastAt.Unix(), w.pastAt.Nanosecond())
		if err := expectFile(w.path(moment, "past"), w.pastContents); err != nil {
			return err
		}
	}
	err := w.database.Sync() // history shows queued changes late, and any sync sends them
	w.pastAt = time.Now()
	w.pastContents = contents
	return err
}

// makeTree makes a burst of files with new names, checks them and removes them.
func (w *worker) makeTree() error {
	dir := w.path("tree", fmt.Sprint(w.rng.Uint64()))
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	files := map[string][]byte{}
	for range treeFiles {
		path := filepath.Join(dir, fmt.Sprint(w.rng.Uint64()))
		files[path] = w.newContents(minContents + w.rng.IntN(4096))
		err := errors.Join(os.WriteFile(path, files[path], 0o644), unix.Setxattr(path, "user.tag", []byte("x"), 0))
		if err != nil {
			return err
		}
	}
	entries, err := os.ReadDir(dir)
	if err == nil && len(entries) != treeFiles {
		err = fmt.Errorf("%s has %d of %d files", dir, len(entries), treeFiles)
	}
	for path, contents := range files {
		err = errors.Join(err, expectFile(path, contents))
	}
	return errors.Join(err, os.RemoveAll(w.path("tree")))
}

// snapshot takes a snapshot, checks that a later write does not change the snapshot, and deletes the previous one.
func (w *worker) snapshot() error {
	named := func(n int) string { return w.path("project", "@snapshots", fmt.Sprint("s", n)) }
	w.snapshots++
	file := w.path("project", "file")
	contents := w.newContents(4096)
	err := errors.Join(os.WriteFile(file, contents, 0o644), os.Mkdir(named(w.snapshots), 0o755),
		os.WriteFile(file, nil, 0o644), expectFile(filepath.Join(named(w.snapshots), "file"), contents))
	if w.snapshots > 1 {
		err = errors.Join(err, unix.Rmdir(named(w.snapshots-1)))
	}
	return err
}
