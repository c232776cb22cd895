package purge

import (
	"maps"
	"slices"
	"testing"
	"testing/synctest"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
)

// The copies of a file are the same wherever their shards have moved.
func TestCopiesAfterMoves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const shards = 3
		c := routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: shards, Groups: 3})
		for node := ids.NodeID(1); node <= 3; node++ {
			Service{Router: c.Router(node)}.Register()
		}
		r := c.Router(1)
		do := func(ino ids.Ino, op []byte, data ...[]byte) {
			call, err := r.Foreground().Submit(t.Context(), ids.ShardOf(ino, shards), op, slices.Concat(data...),
				router.SubmitOptions{})
			if err != nil {
				t.Fatal(err)
			}
			if result, err := call.Wait(t.Context()); err != nil || result.Kind != errs.OK {
				t.Fatal(result.Kind, err)
			}
		}
		clone := func(to, from ids.Ino, off, length int64) {
			source := contents.Source{Shard: ids.ShardOf(from, shards)}
			do(to, contents.Clone{Src: from, SrcOff: off, Dst: to, Len: length, From: source}.Encode())
		}
		const whole, head, middle, tail, emptied, unrelated = 2, 3, 4, 5, 6, 7
		do(whole, contents.Write{Ino: whole}.Encode(), make([]byte, 300))
		do(unrelated, contents.Write{Ino: unrelated}.Encode(), make([]byte, 300))
		clone(head, whole, 0, 200)
		clone(middle, whole, 199, 2)
		clone(tail, whole, 200, 100)
		clone(emptied, tail, 99, 1)
		do(emptied, contents.Truncate{Ino: emptied}.Encode())

		for _, move := range []func(){func() {}, func() { c.Move(2, 1, 2) }, func() { c.Move(3, 2) }} {
			move()
			for ino, want := range map[ids.Ino][]ids.Ino{
				whole: {whole, head, middle, tail, emptied}, head: {whole, head, middle},
				emptied: {whole, tail, emptied}, unrelated: {unrelated},
			} {
				found, err := findSharing(t.Context(), r, []ids.Ino{ino})
				if got := slices.Sorted(maps.Keys(found)); err != nil || !slices.Equal(got, want) {
					t.Errorf("file %d shares with %v, want %v: %v", ino, got, want, err)
				}
			}
		}
	})
}
