package namespace

import (
	"fmt"
	"hash/crc32"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace/retain"
)

// harness is a namespace on an in-memory index. Its clock advances by 10 per operation.
type harness struct {
	t      testing.TB
	x      *index.Index
	now    hlc.Timestamp
	format dataformat.Format
}

func newHarness(t testing.TB) *harness {
	return &harness{t: t, x: index.New(index.NewMem(), index.Config{}), format: dataformat.Current}
}

// newWithRoot returns a harness that has applied Init.
func newWithRoot(t testing.TB) *harness {
	h := newHarness(t)
	h.must(Init{})
	return h
}

// apply executes an encoded operation in its own transaction.
func (h *harness) apply(op []byte) (errs.Kind, []byte) {
	h.now += 10
	tx := h.x.Begin()
	kind, body := Apply(h.format, h.withinFootprint(tx.Writer(ids.Namespace, h.now), op), h.now, op)
	if err := tx.Commit(); err != nil {
		h.t.Fatal(err)
	}
	return kind, body
}

func (h *harness) do(op Op) (errs.Kind, []byte) { return h.apply(op.Encode()) }

func (h *harness) must(op Op) []byte {
	h.t.Helper()
	kind, body := h.do(op)
	if kind != errs.OK {
		h.t.Fatalf("%+v: %v", op, kind)
	}
	return body
}

// create applies op and returns the inode number.
func (h *harness) create(op Create) ids.Ino {
	h.t.Helper()
	res, err := DecodeCreateResult(h.must(op))
	if err != nil {
		h.t.Fatal(err)
	}
	return res.Ino
}

func (h *harness) at(t hlc.Timestamp) index.Reader { return h.x.At(ids.Namespace, t) }
func (h *harness) r() index.Reader                 { return h.at(h.now) }

// check fails the test if Check finds a violated invariant.
func (h *harness) check() {
	h.t.Helper()
	Check(h.r(), func(problem string) { h.t.Error(problem) })
	if h.t.Failed() {
		h.t.FailNow()
	}
}

// dump formats the entire state using the query functions.
func dump(r index.Reader) string {
	var b strings.Builder
	var seen = map[ids.Ino]bool{}
	var visit func(ino ids.Ino)
	visit = func(ino ids.Ino) {
		n, err := Stat(r, ino)
		if err != nil {
			fmt.Fprintf(&b, "%d: %v\n", ino, err)
			return
		}
		if seen[ino] {
			return
		}
		seen[ino] = true
		fmt.Fprintf(&b, "%d: %s\n", ino, describe(&n))
		names, _ := ListXattr(r, ino)
		for _, name := range names {
			v, err := GetXattr(r, ino, name)
			fmt.Fprintf(&b, "  %s = %s %v\n", abbreviate(name), abbreviate(fmt.Sprintf("%q", v)), err)
		}
		var below []ids.Ino
		List(r, ino, "", func(name string, child ids.Ino, t Type) bool {
			fmt.Fprintf(&b, "  %s -> %d %d\n", abbreviate(name), child, t)
			below = append(below, child)
			return true
		})
		for _, child := range below {
			visit(child)
		}
	}
	visit(ids.RootIno)
	Orphans(r, 0, func(ino ids.Ino, o Orphan) bool {
		fmt.Fprintf(&b, "orphan %d: gone %v since %d kept by %v\n", ino, o.Gone, o.Since, o.KeptBy)
		if !o.Gone {
			visit(ino)
		}
		return true
	})
	fmt.Fprintf(&b, "count %d\n", Count(r))
	Quotas(r, func(id ids.Quota, q Quota) bool {
		fmt.Fprintf(&b, "quota %d %+v\n", id, q)
		return true
	})
	policy, retained := retain.Retained(r)
	snapshots := map[string]hlc.Timestamp{}
	for _, s := range retain.Snapshots(r, ids.RootIno) {
		snapshots[s.Name] = s.At
	}
	return b.String() + describeRetention(policy, retained, snapshots)
}

// describeRetention formats the snapshots and any non-default retention state.
func describeRetention(p retention.Policy, k retention.Retained, snapshots map[string]hlc.Timestamp) (s string) {
	if !reflect.DeepEqual(p, retention.Default()) || k.From > 0 {
		s = fmt.Sprintf("retained %v from %d and %d\n", p, int64(k.From), k.Points)
	}
	for _, name := range slices.Sorted(maps.Keys(snapshots)) {
		s += fmt.Sprintf("snapshot %s %d\n", name, int64(snapshots[name]))
	}
	return s
}

// abbreviate replaces a long string with its prefix, length and checksum.
func abbreviate(s string) string {
	if len(s) < 100 {
		return s
	}
	return fmt.Sprintf("%s... (%d bytes, crc %08x)", s[:8], len(s), crc32.ChecksumIEEE([]byte(s)))
}

// describe formats an inode on one line, omitting zero fields and times equal to the btime.
func describe(n *Inode) string {
	s := fmt.Sprintf("%06o nlink=%d owner=%d:%d b=%d", n.Mode, n.Nlink, n.UID, n.GID, n.Btime)
	if !n.IsDir() {
		n.Parent = 0
	}
	for _, f := range []struct {
		name  string
		value int64
		usual int64
	}{
		{"a", n.Atime, n.Btime}, {"m", n.Mtime, n.Btime}, {"c", n.Ctime, n.Btime}, {"rdev", int64(n.Rdev), 0},
		{"parent", int64(n.Parent), 0}, {"entries", int64(n.Entries), 0}, {"xattr", int64(n.XattrBytes), 0},
	} {
		if f.value != f.usual {
			s += fmt.Sprintf(" %s=%d", f.name, f.value)
		}
	}
	if n.Linkable {
		s += " linkable"
	}
	if n.Flags != 0 {
		s += fmt.Sprintf(" flags=%x", uint8(n.Flags))
	}
	if n.Quota != 0 {
		s += fmt.Sprintf(" quota=%d", n.Quota)
	}
	if n.Target != "" {
		s += " target=" + abbreviate(n.Target)
	}
	return s
}
