package groups

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// A readFile reads a whole file, now or in a snapshot. It fails with errs.NotFound if the file does not exist.
type readFile func(path ...string) ([]byte, error)

// lookAtAny checks a shared file, or one of the newest private files.
func (c *child) lookAtAny(l look, read readFile) error {
	files := c.y.files
	if len(files) == 0 || c.rng.IntN(4) == 0 {
		return c.lookAtShared(l, read, pick(c.rng, slotsName, logName))
	}
	f := files[max(0, len(files)-1-c.rng.IntN(4))]
	return c.lookAtPrivate(l, read, f, []string{pick(c.rng, f.names...)})
}

// tell may make some machine look at a file at once, as if a message had told it of a change. A look recalls rights and
// leases, and so ends what the faults are aimed at. Therefore some runs have few of these looks, or none.
func (c *child) tell(check func(*child, look) error) {
	y := c.y
	if y.tellsOneIn == 0 || c.rng.IntN(y.tellsOneIn) > 0 {
		return
	}
	k := y.hosts[pick(c.rng, y.machines...).id].kernel
	if k == nil || k.reading {
		return
	}
	k.reading = true
	k.spawn(func() {
		reader := k.fork(k.host.reader)
		err := check(reader, reader.beginLook("a read"))
		if err != nil {
			reader.checkError(err)
		}
		k.reading = false
	})
}

// A privateFile is changed by one shell, and read by all. Its changes therefore have one order, and each look must find
// the state after one of them.
type privateFile struct {
	dir     []string
	names   []string     // that the file has had
	state   privateState // after the last change, or what a resumed download has found
	history []privateStep
	key     uint32 // selects the bytes; each truncation changes it
	purged  bool   // a purge of a former name has begun
}

// A privateState is a file's name and contents. The name is empty if the file does not exist.
type privateState struct {
	name string
	data []byte
}

func (s privateState) is(name string, data []byte) bool {
	return s.name == name && bytes.Equal(s.data, data)
}

type privateStep struct {
	*mutation // nil in the first step, which stands for the time before the creation
	after     privateState
	redone    bool // a resumed download has gone on from before the change, so later states do not include the change
}

func (y *mounting) newPrivateFile(dir []string) *privateFile {
	f := &privateFile{
		dir: dir, names: []string{fmt.Sprint("file", len(y.files))}, history: []privateStep{{}}, key: y.rng.Uint32(),
	}
	y.files = append(y.files, f)
	return f
}

func (f *privateFile) pathTo(entry string) []string { return append(slices.Clone(f.dir), entry) }

func (f *privateFile) isSynced() bool { return f.history[len(f.history)-1].synced != 0 }

// extended returns the state after a write at the end. No byte is zero, and a resumed download writes the same bytes.
func (f *privateFile) extended(length int) privateState {
	data := f.state.data
	for range length {
		data = append(data, byte((uint32(len(data))+f.key)*2654435761>>24)|1)
	}
	return privateState{f.state.name, data}
}

func (f *privateFile) truncated(size int) privateState {
	f.key = f.key*31 + 1_000_003
	return privateState{f.state.name, slices.Clip(f.state.data[:size])}
}

// restart makes the next change go on from the contents that a resumed download has found.
func (f *privateFile) restart(data []byte) {
	f.state = privateState{f.names[0], bytes.Clone(data)}
	for i := range f.history {
		f.history[i].redone = true
	}
}

// alter makes a call that leads to a state of a private file.
func (c *child) alter(f *privateFile, what string, next privateState, call func() error) error {
	ch := c.beginChange("%s of %s (%d bytes)", what, f.names[0], len(next.data))
	f.state = next
	f.history = append(f.history, privateStep{mutation: ch, after: next})
	err := ch.end(call())
	c.tell(func(c *child, l look) error {
		if c.rng.IntN(4) == 0 {
			return c.lookAtSize(l, f)
		}
		return c.lookAtPrivate(l, c.cat, f, []string{pick(c.rng, f.names...)})
	})
	return err
}

// writePrivate writes the bytes of a state from an offset on.
func (c *child) writePrivate(f *privateFile, d descriptor, what string, next privateState, off int) error {
	return c.alter(f, what, next, func() error {
		f.history[len(f.history)-1].file = d.kernelInode
		return c.write(d, int64(off), next.data[off:])
	})
}

// lookAtPrivate reads a file under each of some names.
func (c *child) lookAtPrivate(l look, read readFile, f *privateFile, names []string) error {
	missing := true
	for _, entry := range names {
		data, err := read(f.pathTo(entry)...)
		if errs.KindOf(err) == errs.NotFound {
			continue
		}
		if errs.KindOf(err) == errs.Stale && f.mayBePurged(l) {
			return nil
		}
		if err != nil {
			return err
		}
		if !missing {
			fail("GS56: %s finds %s under two names", l.what, entry)
		}
		missing = false
		f.check(l, func(s privateState) bool { return s.is(entry, data) }, describeContents(data))
	}
	if missing {
		f.check(l, func(s privateState) bool { return !slices.Contains(names, s.name) }, fmt.Sprint("no file ", names))
	}
	return nil
}

// lookAtSize is stat(2). The file may be deleted between the lookup and the read of its size, which is then 0.
func (c *child) lookAtSize(l look, f *privateFile) error {
	n, err := c.lookup(f.pathTo(f.names[0])...)
	if errs.KindOf(err) == errs.NotFound {
		return nil
	}
	if err != nil {
		return err
	}
	size, err := c.sizeOf(n)
	if err == nil {
		f.check(l, func(s privateState) bool { return int64(len(s.data)) == size }, fmt.Sprint("the size ", size))
	}
	return err
}

func describeContents(data []byte) string {
	if first := bytes.IndexByte(data, 0); first >= 0 {
		return fmt.Sprintf("%d bytes, with %d zeros from offset %d on", len(data), bytes.Count(data, []byte{0}), first)
	}
	return fmt.Sprint(len(data), " bytes")
}

// check judges the changes of a file, given which states fit what a look has found. Several may fit: for example, a
// removed file looks like one that was never created.
func (f *privateFile) check(l look, fits func(privateState) bool, found string) {
	first, last := -1, -1
	for i, step := range f.history {
		if step.mutation != nil && step.synced != 0 && step.synced < l.began {
			first = -1 // no earlier state can come back
		}
		if fits(step.after) {
			last = i
			if first < 0 {
				first = i
			}
		}
	}
	if last < 0 {
		fail("GS56: %s finds %s in %s, which is no prefix of its changes", l.what, found, f.names[0])
	}
	for i := 1; i < len(f.history); i++ {
		step := f.history[i]
		switch {
		case i > last:
			l.judge(step.mutation, absent, found)
		case i <= first && !step.redone:
			l.judge(step.mutation, present, found)
		}
	}
}

// The shared files, in commonDir.
const slotsName, logName = "slots", "log"

func (c *child) lookAtShared(l look, read readFile, entry string) error {
	data, err := read(commonDir, entry)
	if err == nil && entry == slotsName {
		c.y.slots.check(l, data)
	} else if err == nil {
		c.y.log.check(l, data)
	}
	return err
}

func (c *child) lookAtSlots() error { return c.lookAtShared(c.beginLook("a read"), c.cat, slotsName) }

// numbered returns data that consists of one number. length must be a multiple of 4.
func numbered(number, length int) []byte {
	return bytes.Repeat(binary.LittleEndian.AppendUint32(nil, uint32(number)), length/4)
}

func numberOf(data []byte) int { return int(binary.LittleEndian.Uint32(data)) }

// A slotFile is an array of slots, which all shells overwrite. A slot has the number of its last write, or 0.
type slotFile struct {
	regular   ids.NodeID // overwrites often, and so can buffer its writes if the other machines do not
	ino       ids.Ino
	slotBytes int
	writes    [][]*mutation // by slot
}

func newSlotFile(rng *rand.Rand, regular ids.NodeID) *slotFile {
	return &slotFile{regular: regular, slotBytes: pick(rng, 64, 2400), writes: make([][]*mutation, pick(rng, 1, 2))}
}

// count returns how many writes have begun.
func (f *slotFile) count() (writes int) {
	for _, slot := range f.writes {
		writes += len(slot)
	}
	return writes
}

func (f *slotFile) check(l look, data []byte) {
	padded := make([]byte, len(f.writes)*f.slotBytes)
	if copy(padded, data) < len(data) || len(data)%f.slotBytes != 0 {
		fail("GS56: %s finds %d bytes in the slots", l.what, len(data))
	}
	for slot, writes := range f.writes {
		data := padded[slot*f.slotBytes:][:f.slotBytes]
		number := numberOf(data)
		if number > len(writes) || !bytes.Equal(data, numbered(number, f.slotBytes)) {
			fail("GS56: %s finds bytes in slot %d that no single write has put there", l.what, slot)
		}
		if number == 0 {
			for _, ch := range writes {
				l.judge(ch, absent, "an empty slot")
			}
			continue
		}
		shown := writes[number-1]
		l.judge(shown, present, "")
		for _, ch := range writes {
			if !shown.precedes(ch) {
				continue
			}
			if ch.synced != 0 && ch.synced < l.began {
				fail("GS57: %s finds %v, in place of %v, which came later and was synced", l.what, shown, ch)
			}
			l.judge(ch, absent, shown.String())
		}
	}
}

// A logFile has the records that all shells append.
type logFile struct {
	records []logRecord // by number, from 1 on
	bytes   int
}

type logRecord struct {
	*mutation
	length int
}

func (f *logFile) check(l look, data []byte) {
	var found []*mutation
	for off := 0; off < len(data); {
		number := 0
		if len(data)-off >= 4 {
			number = numberOf(data[off:])
		}
		if number == 0 || number > len(f.records) ||
			!bytes.HasPrefix(data[off:], numbered(number, f.records[number-1].length)) {
			fail("GS56: %s finds no whole record at offset %d of the log", l.what, off)
		}
		record := f.records[number-1]
		for _, earlier := range found {
			mayBeOvertaken := earlier.k != record.k && l.y.mayBeLate(record.mutation)
			if earlier == record.mutation || record.precedes(earlier) && !mayBeOvertaken {
				fail("GS56: %s finds %v after %v", l.what, record.mutation, earlier)
			}
		}
		found = append(found, record.mutation)
		off += record.length
	}
	for _, record := range f.records {
		if slices.Contains(found, record.mutation) {
			l.judge(record.mutation, present, "")
		} else {
			l.judge(record.mutation, absent, "a log without it")
		}
	}
}
