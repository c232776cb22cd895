package group

import (
	"slices"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
)

// change sets or deletes a key of subgroup 1 at a timestamp.
func change(t *testing.T, x *index.Index, key []byte, at hlc.Timestamp, deleted bool) {
	tx := x.Begin()
	if w := tx.Writer(1, at); deleted {
		w.Delete(key)
	} else {
		w.Put(key, []byte{byte(at)})
	}
	if err := tx.Commit(); err != nil {
		t.Fatal(err)
	}
}

// A key has more versions than fit a page. Garbage collection removes a version that has been copied, and its
// tombstone, before the next page is read.
func TestVersionsDuringCollection(t *testing.T) {
	const last, retained = 2 * (exportPage + 3), 2*exportPage + 3
	x, key := index.New(index.NewMem(), index.Config{}), []byte("key")
	for at := hlc.Timestamp(2); at <= last; at += 2 {
		change(t, x, key, at, at == retained-1)
	}
	copied := index.New(index.NewMem(), index.Config{})
	for row := range Versions(x, 1, key, 0, last-2) {
		if change(t, copied, key, row.Since, row.Deleted); row.Since != 2 {
			continue
		}
		sweep := x.Sweep(1, func(v index.Version) bool { return v.Until > retained })
		rows, _ := sweep.Next(last)
		tx := x.Begin()
		if tx.DeleteRows(rows); tx.Commit() != nil {
			t.Fatal(x.Err())
		}
	}
	for at := hlc.Timestamp(retained); at < last; at++ {
		want, _ := x.At(1, at).Get(key)
		if got, _ := copied.At(1, at).Get(key); !slices.Equal(got, want) {
			t.Errorf("at %d the copy has %v, want %v", at, got, want)
		}
	}
	if copied.Newest(1) != last-2 {
		t.Errorf("the copy reaches to %d", copied.Newest(1))
	}
}

func TestDirtySet(t *testing.T) {
	var j Journal
	j.begin(10)
	d := j.Track(1, 3*(dirtyKeyBytes+1))
	defer d.Close()
	expect := func(after hlc.Timestamp, want string, complete bool) {
		t.Helper()
		if keys, ok := d.Keys(after); string(slices.Concat(keys...)) != want || ok != complete {
			t.Errorf("after %d: %q, %v; want %q, %v", after, keys, ok, want, complete)
		}
	}
	mark := func(at hlc.Timestamp, keys string) { j.markDirty(1, at, slices.Collect(slices.Chunk([]byte(keys), 1))) }
	mark(11, "ca")
	mark(12, "ba")
	j.markDirty(2, 13, [][]byte{[]byte("x")})
	expect(9, "", false)
	expect(10, "abc", true)
	expect(11, "ab", true)
	d.Forget(11)
	mark(14, "d")
	expect(10, "", false)
	expect(11, "abd", true)
	mark(15, "e") // one too many
	mark(16, "f")
	expect(14, "", false)
	expect(15, "f", true)
}
