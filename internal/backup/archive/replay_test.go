package archive

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"

	"dfs/internal/backup/format"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

func newTestImage(t *testing.T) *Image {
	im := &Image{chain: &chain{Archive: &Archive{InMemory: true, TempDir: t.TempDir()}}, cut: 1 << 40}
	if err := im.open(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { im.Close() })
	return im
}

// A reader finds the same rows as in an index that has got all of them, whichever ranges were read before.
func TestReplayOnDemand(t *testing.T) {
	const versions = 5000
	rng := rand.New(rand.NewPCG(1, 1))
	randomKey := func() []byte {
		key := namespace.InodeKey(ids.Ino(rng.IntN(600) * 997))
		return key[:len(key)-rng.IntN(3)*rng.IntN(3)]
	}
	subs := []ids.Subgroup{ids.Namespace, 1, blobTable}
	im := newTestImage(t)
	whole := index.New(index.NewMem(), index.Config{})
	tx := whole.Begin()
	for at := range hlc.Timestamp(versions) {
		sub := subs[rng.IntN(len(subs))]
		row := format.Row{Key: randomKey(), Value: fmt.Appendf(nil, "%-2000d", at), Since: at + 1, Deleted: at%5 == 0}
		im.addRows(sub, []format.Row{row})
		if row.Deleted {
			tx.Writer(sub, row.Since).Delete(row.Key)
		} else {
			tx.Writer(sub, row.Since).Put(row.Key, row.Value)
		}
	}
	if err := tx.Commit(); err != nil || im.spool.file == nil {
		t.Fatalf("the spool has not used its file: %v", err)
	}
	for i := range 2000 {
		sub := subs[rng.IntN(len(subs))]
		at := hlc.Timestamp(rng.IntN(versions))
		from := randomKey()
		to := namespace.InodeKey(namespace.Owner(append(bytes.Clone(from), 0, 0, 0, 0)) + ids.Ino(rng.IntN(3000)))
		read := func(r index.Reader) (found []byte) {
			switch i % 3 {
			case 0:
				found, _ = r.Get(from)
			case 1:
				_, found, _ = r.Last(from, to)
			default:
				r.Scan(from, to, func(_, value []byte) bool {
					found = append(found, value...)
					return true
				})
			}
			return found
		}
		if got, want := read(im.rows(sub, at)), read(whole.At(sub, at)); !bytes.Equal(got, want) {
			t.Fatalf("read %d of [%x, %x) has found %s, want %s", i, from, to, bytes.Fields(got), bytes.Fields(want))
		}
	}
}

func TestReplayLeavesOtherRows(t *testing.T) {
	im := newTestImage(t)
	for ino := range ids.Ino(10_000) {
		im.addRows(ids.Namespace, []format.Row{{Key: namespace.InodeKey(ino), Since: 1}})
	}
	_, found := im.names().Get(namespace.InodeKey(5000))
	if indexed := len(im.x.Keys(ids.Namespace, nil, 10_000)); !found || indexed > 256 {
		t.Errorf("found: %v; the index has %d rows", found, indexed)
	}
}

// Rows that a full $TMPDIR has lost must not look like files that did not exist.
func TestReplayWithoutTemporaryFile(t *testing.T) {
	im := newTestImage(t)
	im.spool.dir += "/missing"
	row := format.Row{Key: namespace.InodeKey(1), Value: make([]byte, spoolMemory), Since: 1}
	im.addRows(ids.Namespace, []format.Row{row, row})
	if _, found := im.names().Get(row.Key); found || im.names().Err() == nil {
		t.Error("the reader has no error")
	}
}
