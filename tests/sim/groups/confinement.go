package groups

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/guard"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/gateway"
	"dfs/shards/group"
)

// A confinement confines the clients of a run to the directory home. The nodes create projects in home,
// the clients read them, and the nodes then move them out and go on changing them. The replicas still
// track the rows for the clients, so only the guard keeps the new values from reaching them.
type confinement struct {
	home     ids.Ino // 0 until the directory is durable
	projects []*project
	secrets  [][]byte // no message to a client may contain any of these

	echoed, withheld int // rows that the guard has passed, and that it has left out
}

// A project is a directory with a subdirectory and a file.
type project struct {
	dir, subdir, file ids.Ino

	shown   bool     // the clients may begin to read the project
	readers []*mount // the clients that are doing so
	outside bool     // the project is out of home for good
}

const projectXattr = "user.note"

func newConfinementScenario(seed uint64) *scenario {
	s := newLeaseScenario(seed)
	s.thins = false // as in newWalkScenario
	f := &confinement{}
	s.tenancy.confinement = f
	s.guardOf = func(client, _ *process) gateway.Guard {
		return confinedGuard{allowAll{client.incarnation}, f, client.id}
	}
	s.onClientMessage = f.checkMessage
	return s
}

// confinedGuard filters the changes that a client hears of through the real guard.Guard. It allows
// all requests, because the other workers of the client use inodes outside of home. None of those
// inodes belongs to a project.
type confinedGuard struct {
	allowAll
	*confinement
	client ids.NodeID
}

func (g confinedGuard) guard() *guard.Guard {
	return guard.New(guard.Config{Client: g.client, Incarnation: g.incarnation, Root: g.home})
}

func (g confinedGuard) Redact(c gateway.Change) []byte {
	if c.Sub != ids.Namespace || !namespace.IsLeaseOp(c.Op) {
		c.Op = c.Op[:len(c.Op)-tagLen]
	}
	return g.guard().Redact(c)
}

func (g confinedGuard) Readable(c gateway.Change, rows []group.Row) []group.Row {
	offered := len(rows)
	rows = g.guard().Readable(c, rows)
	if g.home != 0 {
		g.echoed += len(rows)
		g.withheld += offered - len(rows)
	}
	return rows
}

// start gives a new mount its programs.
func (f *confinement) start(t *tenant) {
	if t.m.id.IsClient() {
		t.repeat(20*time.Millisecond, t.readProject)
	} else {
		t.repeat(500*time.Millisecond, t.runProject)
	}
}

// runProject takes one project through its life. It creates home instead if there is none yet.
func (t *tenant) runProject(w *worker) {
	f := t.confinement
	entry := fmt.Sprint("project", w.rng.Uint64())
	if f.home == 0 {
		home := t.makeInode(w, ids.RootIno, entry, namespace.Directory)
		w.sync()
		if f.home == 0 {
			f.home = home
		}
		return
	}
	p := &project{dir: t.makeInode(w, f.home, entry, namespace.Directory)}
	p.subdir = t.makeInode(w, p.dir, "subdir", namespace.Directory)
	p.file = t.makeInode(w, p.dir, "file", namespace.Regular)
	w.sync()
	f.projects = append(f.projects, p)
	p.shown = true
	t.changeProject(w, p)

	// A client may read until its gateway has heard of the move. This run is not about such reads.
	p.shown = false
	for slices.ContainsFunc(p.readers, func(m *mount) bool { return !m.dead }) {
		w.sleep(10 * time.Millisecond)
	}
	// The other workers of a client list the root, so a secret name needs another directory.
	elsewhere := t.makeInode(w, ids.RootIno, entry, namespace.Directory)
	outsideName := fmt.Sprint("moved", w.rng.Uint64())
	f.secrets = append(f.secrets, []byte(outsideName))
	move := namespace.Rename{OldParent: f.home, OldName: entry, NewParent: elsewhere, NewName: outsideName}
	if _, moved := t.apply(w, item{}, move.Encode(), nil, nil); moved {
		w.sync()
		p.outside = true
		t.changeProject(w, p)
	}
}

func (p *project) items() []item {
	return []item{
		{sub: ids.Namespace, ino: p.dir},
		{sub: ids.Namespace, ino: p.subdir},
		{sub: ids.Namespace, ino: p.file},
		{sub: ids.ShardOf(p.file, dataShards), ino: p.file},
	}
}

// key returns the key of the row that has an item's ctime.
func (i item) key() []byte {
	if i.sub == ids.Namespace {
		return namespace.InodeKey(i.ino)
	}
	return contents.AttrKey(i.ino)
}

// changeProject makes a few changes. Each operation has random bits, so no message contains it by chance.
func (t *tenant) changeProject(w *worker, p *project) {
	for range 1 + w.rng.IntN(6) {
		w.sleep(t.s.delay(50 * time.Millisecond))
		i := pick(w.rng, p.items()...)
		random := binary.LittleEndian.AppendUint64(nil, w.rng.Uint64())
		entry := fmt.Sprintf("%x", random)
		op := pick[namespace.Op](w.rng,
			namespace.SetAttr{Ino: i.ino, Valid: namespace.AttrUID, UID: w.rng.Uint32()},
			namespace.SetXattr{Ino: i.ino, Name: projectXattr, Value: random},
			namespace.Create{Parent: i.ino, Name: entry, Mode: namespace.Regular.Mode()},
		).Encode()
		var data []byte
		if i.sub != ids.Namespace {
			op = contents.Write{Ino: i.ino, Off: 1<<39 + w.rng.Int64N(1<<39)}.Encode()
			data = random
		}
		if p.outside {
			t.confinement.secrets = append(t.confinement.secrets, op, random, []byte(entry))
		}
		t.apply(w, i, op, data, nil)
	}
}

// readProject reads an item of a project, so that the replica tracks its rows. A client must find the
// latest change, whether or not the guard has passed its row.
func (t *tenant) readProject(w *worker) {
	shown := slices.DeleteFunc(slices.Clone(t.confinement.projects), func(p *project) bool { return !p.shown })
	if len(shown) == 0 {
		return
	}
	p := pick(w.rng, shown...)
	i := pick(w.rng, p.items()...)
	want := t.floors[i]
	p.readers = append(p.readers, t.m)
	ctx := index.NewScope(context.Background())
	state, err := w.router.ReadLatest(ctx, i.sub)
	w.check(err, "ReadLatest")
	got := i.ctime(state)
	if i.sub == ids.Namespace {
		state.Get(namespace.XattrKey(i.ino, projectXattr))
	}
	w.check(ctx.ReadErr(), "a read of a project")
	p.readers = slices.DeleteFunc(p.readers, func(m *mount) bool { return m == t.m })
	if got < want.ctime && want.crashes == len(t.s.crashes) {
		fail("GS3: %s reads %+v as of %d after a change at %d", name(w.id), i, got, want.ctime)
	}
}

// record adds the rows that an operation has just written outside of home to the secrets. Such a row has
// the operation's timestamp as its ctime.
func (f *confinement) record(r index.Reader, sub ids.Subgroup, at hlc.Timestamp) {
	for _, p := range f.projects {
		for _, i := range p.items() {
			if p.outside && i.sub == sub && i.ctime(r) == at {
				row, _ := r.Get(i.key())
				f.secrets = append(f.secrets, bytes.Clone(row))
			}
		}
	}
}

func (f *confinement) checkMessage(client ids.NodeID, msg []byte) {
	for _, secret := range f.secrets {
		if bytes.Contains(msg, secret) {
			fail("GD5: %s has received %x, which is from outside of its directory", name(client), secret)
		}
	}
}
