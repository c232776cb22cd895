package backup

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"

	"dfs/internal/backup/archive"
	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/internal/streams"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// A model changes the files in the root directory of a cluster and one stream, and remembers every moment.
type model struct {
	*cluster
	rng     *rand.Rand
	stripes bool                    // see submitWrite
	moments []moment                // ascending
	names   int                     // used so far
	purged  []file                  // entirely, but still open
	open    []contents.UnlinkedFile // removed, and not yet deleted

	batches []batch // of the stream
	head    streams.Position
}

type moment struct {
	at    hlc.Timestamp
	files map[string]file
}

type file struct {
	ino  ids.Ino
	data []byte
}

type batch struct {
	at   hlc.Timestamp
	data []byte
}

var stream = streams.ID{Name: "object"}

func shardOf(ino ids.Ino) ids.Subgroup { return ids.ShardOf(ino, dataShards) }

func newModel(c *cluster, seed uint64) *model {
	m := &model{cluster: c, rng: rand.New(rand.NewPCG(seed, 0))}
	m.moments = []moment{{m.onStream(streams.Op{Code: streams.Create, Spec: []byte("spec")}, nil).Time, map[string]file{}}}
	return m
}

func (m *model) files() map[string]file { return m.moments[len(m.moments)-1].files }

func (m *model) filesAt(at hlc.Timestamp) map[string]file {
	i := slices.IndexFunc(m.moments, func(o moment) bool { return o.at > at })
	if i < 0 {
		return m.files()
	}
	return m.moments[max(i-1, 0)].files
}

// set records a new moment, in which a name has other contents, or is gone if f is zero.
func (m *model) set(at hlc.Timestamp, name string, f file) {
	files := maps.Clone(m.files())
	if files[name] = f; f.ino == 0 {
		delete(files, name)
	}
	m.moments = append(m.moments, moment{at, files})
}

func (m *model) random(size int) []byte {
	data := make([]byte, size)
	for i := range data {
		data[i] = byte(m.rng.Uint32())
	}
	return data
}

func (m *model) create() (name string) {
	m.names++
	name = fmt.Sprint("file", m.names)
	r := m.do(namespace.Create{Parent: ids.RootIno, Name: name, Mode: namespace.Regular.Mode() | 0o644})
	created, err := namespace.DecodeCreateResult(r.Body)
	m.must(err)
	m.set(r.Timestamp, name, file{ino: created.Ino})
	return name
}

// overwritten returns a copy of old with data at an offset.
func overwritten(old []byte, off int, data []byte) []byte {
	result := make([]byte, max(len(old), off+len(data)))
	copy(result, old)
	copy(result[off:], data)
	return result
}

func (m *model) write(name string, off int, data []byte) {
	f := m.files()[name]
	r := m.submitWrite(contents.Write{Ino: f.ino, Off: int64(off)}, data)
	m.set(r.Timestamp, name, file{f.ino, overwritten(f.data, off, data)})
}

// writeMany writes two ranges with one operation.
func (m *model) writeMany(name string) {
	f := m.files()[name]
	op := contents.WriteMany{Ino: f.ino}
	var all []byte
	for range 2 {
		off := m.rng.IntN(4000)
		data := m.random(1 + m.rng.IntN(9000))
		op.Parts = append(op.Parts, contents.Part{Off: int64(off), Len: int64(len(data))})
		f.data = overwritten(f.data, off, data)
		all = append(all, data...)
	}
	m.set(m.submitWrite(op, all).Timestamp, name, f)
}

func (m *model) truncate(name string, size int) {
	f := m.files()[name]
	r := m.submit(shardOf(f.ino), contents.Truncate{Ino: f.ino, Size: int64(size)}.Encode(), nil)
	m.set(r.Timestamp, name, file{f.ino, overwritten(f.data, size, nil)[:size]})
}

// clone copies a file as it was at a moment, or is now if that is 0, over the beginning of another, by sharing its
// data. It does nothing unless the cluster can.
func (m *model) clone(source file, at hlc.Timestamp, name string) {
	m.cloneRange(source, at, 0, len(source.data), name)
}

// cloneRange is clone for a range of the source.
func (m *model) cloneRange(source file, at hlc.Timestamp, off, length int, name string) {
	source.data = source.data[off:][:length]
	time.Sleep(time.Millisecond) // the check of retention must be later than the last move
	f := m.files()[name]
	if f.ino == source.ino || len(source.data) == 0 || m.owner(shardOf(f.ino)) != m.owner(shardOf(source.ino)) ||
		at != 0 && !retain.RulesOf(m.latest(ids.Namespace)).Readable(source.ino, at, retain.Contents) {
		return
	}
	op := contents.Clone{Src: source.ino, SrcOff: int64(off), Dst: f.ino, Len: int64(len(source.data))}
	op.From = contents.Source{Shard: shardOf(source.ino), At: at, Checked: now()}
	r := m.submitClone(op)
	m.set(r.Timestamp, name, file{f.ino, overwritten(f.data, 0, source.data)})
}

func (m *model) remove(name string) {
	m.removeOpen(name)
	m.closeRemoved()
}

// removeOpen removes a file that a program has open.
func (m *model) removeOpen(name string) {
	ino := m.files()[name].ino
	at := m.do(namespace.Unlink{Parent: ids.RootIno, Name: name}).Timestamp
	m.set(at, name, file{})
	m.open = append(m.open, contents.UnlinkedFile{Ino: ino, At: at})
}

// closeRemoved deletes the files of removeOpen, as the reaper does.
func (m *model) closeRemoved() {
	for _, f := range m.open {
		inos := []ids.Ino{f.Ino}
		m.do(namespace.Reap{Inos: inos})
		m.submit(shardOf(f.Ino), contents.Unlinked{Files: []contents.UnlinkedFile{f}}.Encode(), nil)
		m.submit(shardOf(f.Ino), contents.Drop{Inos: inos}.Encode(), nil)
		m.do(namespace.Dropped{Inos: inos})
	}
	m.open = nil
}

// empty gives a file many extents and truncates it, so that the extents stay until a collector prunes them.
func (m *model) empty(name string) {
	f := m.files()[name]
	op := contents.WriteMany{Ino: f.ino}
	data := m.random(70)
	for i := range data {
		op.Parts = append(op.Parts, contents.Part{Off: int64(2 * i), Len: 1})
		f.data = overwritten(f.data, 2*i, data[i:i+1])
	}
	m.set(m.submitWrite(op, data).Timestamp, name, f)
	m.truncate(name, 0)
}

// leaveRows makes a change whose rows are deleted late, or deletes such rows.
func (m *model) leaveRows(name string) {
	switch m.rng.IntN(5) {
	case 0:
		m.empty(name)
	case 1:
		m.removeOpen(name)
	case 2:
		for _, f := range m.open {
			m.submitWrite(contents.Write{Ino: f.Ino, Off: m.rng.Int64N(2000)}, m.random(1+m.rng.IntN(1500)))
		}
	default:
		m.freeChunks()
		m.collect()
	}
}

// thin discards all moments before now, except for snapshots.
func (m *model) thin() {
	m.do(retain.SetPolicy{Policy: retention.Policy{All: time.Microsecond}})
	m.do(retain.Thin{Now: now()})
	m.do(retain.SetPolicy{Policy: retention.Default()}) // otherwise a round would follow each second
}

// expire discards the history of one file, as a retention rule does.
func (m *model) expire(name string) {
	horizon := retain.Horizon{Before: now(), Stable: now()}
	m.do(retain.Expire{Cutoff: now(), Inodes: []retain.InodeHorizon{{Ino: m.files()[name].ino, Horizon: horizon}}})
}

// expireNames discards the history of the root directory, and all of a file if that has been deleted.
func (m *model) expireNames(deleted ids.Ino) {
	inodes := []retain.InodeHorizon{{Ino: ids.RootIno, Horizon: retain.Horizon{Before: now(), Stable: now()}}}
	if deleted > ids.RootIno {
		inodes = append(inodes, retain.InodeHorizon{Ino: deleted, Horizon: retain.Erased})
	}
	m.do(retain.Expire{Cutoff: now(), Inodes: inodes})
}

// purge erases the earlier versions of a file.
func (m *model) purge(name string) { m.purgeInode(m.files()[name].ino) }

// purgeOpen deletes and purges a file that a program keeps open, so that its extents stay.
func (m *model) purgeOpen(name string) {
	f := m.files()[name]
	m.set(m.do(namespace.Unlink{Parent: ids.RootIno, Name: name}).Timestamp, name, file{})
	m.purgeInode(f.ino)
	m.purged = append(m.purged, f)
}

// checkPurged checks that the shards have either the right bytes of the purged files, or none.
func (m *model) checkPurged() {
	m.Helper()
	for _, f := range m.purged {
		if data, err := m.read(f.ino, hlc.Latest); errs.KindOf(err) != errs.Stale && !bytes.Equal(data, f.data) {
			m.Fatalf("the purged inode %d has other bytes than were written (%v)", f.ino, err)
		}
	}
}

func (m *model) purgeInode(ino ids.Ino) {
	files := []retain.PurgedFile{{Ino: ino, Before: now()}}
	m.do(retain.Purge{PurgeRequest: retain.PurgeRequest{ID: m.rng.Uint64()}, Files: files})
	for _, node := range nodes {
		m.do(retain.ReportErasure{Node: node, Purges: retain.Purges(m.latest(ids.Namespace))})
	}
}

func (m *model) onStream(op streams.Op, data []byte) streams.Result {
	m.Helper()
	op.Stream = stream
	r, err := streams.DecodeResult(m.submit(stream.Subgroup(dataShards), op.Encode(), data).Body)
	m.must(err)
	return r
}

func (m *model) appendBatch() {
	data := m.random(1 + m.rng.IntN(100))
	m.head = m.onStream(streams.Op{Code: streams.Append, Sender: 1, Counter: uint64(len(m.batches) + 1), Count: 1}, data).Position
	m.batches = append(m.batches, batch{m.head.Time, data})
}

// trimStream stores all batches so far as a snapshot, and trims them.
func (m *model) trimStream() {
	m.appendBatch()
	m.onStream(streams.Op{Code: streams.Section, Member: streams.MemberID{Node: 1, Incarnation: 1, Session: 1}, At: m.head, Last: true}, m.streamAt(hlc.Latest))
	m.onStream(streams.Op{Code: streams.Trim, At: m.head}, nil)
}

// streamAt returns the concatenation of the batches up to a moment.
func (m *model) streamAt(at hlc.Timestamp) (all []byte) {
	for _, b := range m.batches {
		if b.at <= at {
			all = append(all, b.data...)
		}
	}
	return all
}

// pick returns one of some names, or "".
func (m *model) pick(files map[string]file) string {
	if len(files) == 0 {
		return ""
	}
	return slices.Sorted(maps.Keys(files))[m.rng.IntN(len(files))]
}

// change makes one random change. One in discardOneIn of the rarer ones discards history.
func (m *model) change(discardOneIn int) {
	name, past := m.pick(m.files()), m.moments[m.rng.IntN(len(m.moments))]
	switch n := m.rng.IntN(20); {
	case len(m.files()) < 3 || n < 2:
		m.write(m.create(), 0, m.random(1+m.rng.IntN(3000)))
	case n < 4:
		m.leaveRows(name)
	case n < 8:
		m.write(name, m.rng.IntN(4000), m.random(1+m.rng.IntN(1500)))
	case n < 9:
		m.truncate(name, m.rng.IntN(3000))
	case n < 11:
		m.remove(name)
	case n < 12:
		m.clone(m.files()[m.pick(m.files())], 0, name)
	case n < 13:
		m.clone(past.files[m.pick(past.files)], past.at, name)
	case n < 15:
		m.appendBatch()
	case n < 16:
		m.moments = append(m.moments, moment{m.do(retain.Snapshot{Name: fmt.Sprint("s", now())}).Timestamp, m.files()})
	case m.rng.IntN(discardOneIn) == 0:
		snapshots := retain.AllSnapshots(m.latest(ids.Namespace))
		switch n := m.rng.IntN(9); {
		case n == 8:
			m.expireNames(past.files[m.pick(past.files)].ino)
		case n < 2:
			m.thin()
		case n < 4:
			m.expire(name)
		case n < 5:
			m.purge(name)
		case n < 6 && len(snapshots) > 0:
			m.do(retain.RemoveSnapshot{Name: snapshots[0].Name})
		default:
			m.trimStream()
		}
		m.collect()
	}
}

// read returns the contents of a file in a cluster.
func (c *cluster) read(ino ids.Ino, at hlc.Timestamp) ([]byte, error) {
	r := c.owner(shardOf(ino))
	shard := contents.HistoricalReader(r.Index, shardOf(ino), at)
	attr, _ := contents.Stat(shard, ino)
	data := make([]byte, attr.Size)
	_, err := contents.Read(shard, ino, 0, data, func(ranges []contents.DataRange) error {
		return r.Engine.Data().ReadRanges(c.Context(), ranges)
	})
	if err == contents.ErrRemote {
		err = c.readStriped(ino, at, data)
	}
	return data, err
}

// checkRestored compares every moment that a cluster claims to have with the model, and returns how many versions
// of files it has compared. The cluster was restored to the moment upTo.
func (m *model) checkRestored(c *cluster, upTo hlc.Timestamp, mayBeLost bool) (compared int) {
	m.Helper()
	names, x := c.latest(ids.Namespace), c.owner(ids.Namespace).Index
	report := func(problem string) { m.Errorf("restored to %d: %s", upTo, problem) }
	namespace.Check(names, report)
	for sub := ids.Subgroup(1); sub <= dataShards; sub++ {
		contents.Check(c.latest(sub), report)
		streams.Check(c.latest(sub), report)
	}
	last := moment{now(), m.filesAt(upTo)}
	for _, want := range append(slices.Clone(m.moments), last) {
		if want.at > upTo && want.at != last.at || !retain.RulesOf(names).Preserves(want.at) {
			continue
		}
		listed := 0
		namespace.List(x.At(ids.Namespace, want.at), ids.RootIno, "", func(string, ids.Ino, namespace.Type) bool {
			listed++
			return true
		})
		hasNames := retain.RulesOf(names).Readable(ids.RootIno, want.at, retain.Metadata)
		if listed != len(want.files) && hasNames {
			m.Fatalf("restored to %d: at %d there are %d files, want %d", upTo, want.at, listed, len(want.files))
		}
		for name, f := range want.files {
			if !retain.RulesOf(names).Readable(f.ino, want.at, retain.Contents) {
				if want.at == last.at {
					m.Fatalf("restored to %d: the present contents of %s are not retained", upTo, name)
				}
				continue
			}
			ino, _, _ := namespace.Lookup(x.At(ids.Namespace, want.at), ids.RootIno, name)
			data, err := c.read(f.ino, want.at)
			if err == contents.ErrLost && mayBeLost {
				continue
			}
			if compared++; err != nil || ino != f.ino && hasNames || !bytes.Equal(data, f.data) {
				m.Fatalf("restored to %d: at %d, %s is inode %d with %d bytes (%v), want %d with %d bytes",
					upTo, want.at, name, ino, len(data), err, f.ino, len(f.data))
			}
		}
	}
	if got, err := c.readStream(); !(mayBeLost && errs.KindOf(err) == errs.Lost) && (err != nil || !bytes.Equal(got, m.streamAt(upTo))) {
		m.Fatalf("restored to %d: the stream has %d bytes (%v), want %d", upTo, len(got), err, len(m.streamAt(upTo)))
	}
	return compared
}

// readStream returns the snapshot at the start of the stream, followed by its batches.
func (c *cluster) readStream() (all []byte, err error) {
	sub := stream.Subgroup(dataShards)
	var shard index.Reader = c.latest(sub)
	state, err := streams.GetState(shard, stream)
	add := func(ref streams.DataRef) {
		data := make([]byte, ref.Len)
		if err == nil && ref.Len > 0 {
			err = c.owner(sub).Engine.Data().ReadData(c.Context(), ref.LSN, ref.Off, data)
		}
		all = append(all, data...)
	}
	if err == nil && state.Start.Version > 0 {
		var ref streams.DataRef
		ref, err = streams.GetSection(shard, stream, state.Start.Time, 0)
		add(ref)
	}
	streams.ScanEntries(shard, stream, state.Start.Time, func(_ streams.Entry, ref streams.DataRef) bool {
		add(ref)
		return true
	})
	return all, err
}

// checkExtracted extracts a moment, and compares the files that it gets with the model.
func (m *model) checkExtracted(a *archive.Archive, at hlc.Timestamp) (*archive.Result, error) {
	m.Helper()
	im, err := a.Load(m.Context(), at)
	if err != nil {
		return nil, err
	}
	defer im.Close()
	dir := m.TempDir()
	result, err := im.Extract(m.Context(), "/", dir)
	if err != nil {
		return nil, err
	}
	entries, _ := os.ReadDir(dir)
	whole := slices.DeleteFunc(entries, func(e os.DirEntry) bool { return filepath.Ext(e.Name()) == archive.DamagedSuffix })
	if len(result.Failed) > 0 && result.Outage == "" {
		m.Fatalf("at %d, the extraction has failed to write %v", im.At, result.Failed)
	}
	if want := m.filesAt(im.At); len(whole)+len(result.LostFiles)+len(result.Failed) != len(want) {
		m.Fatalf("at %d, %d files were extracted and %q are lost, want %d in all", im.At, len(whole), result.LostFiles, len(want))
	}
	for _, e := range whole {
		data, err := os.ReadFile(filepath.Join(dir, e.Name()))
		if want, ok := m.filesAt(im.At)[e.Name()]; err != nil || !ok || !bytes.Equal(data, want.data) {
			m.Fatalf("at %d, %s was extracted with %d bytes (%v), want %d", im.At, e.Name(), len(data), err, len(want.data))
		}
	}
	return result, nil
}
