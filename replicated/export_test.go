package replicated_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"dfs/replicated"
	"dfs/replicated/replicatedtest"
)

func (f *fixture) importAs(name string, data []byte) error {
	return replicated.Import(f.ctx, f.cluster.Node(2), journals, name, bytes.NewReader(data), replicated.Options{})
}

func exportOf[T any](f *fixture, obj *replicated.Object[T]) []byte {
	var buf bytes.Buffer
	ok(obj.Export(f.ctx, &buf))
	return buf.Bytes()
}

// OB13: a writer goes round the shards, so an export must have a prefix of its updates.
func testExport(f *fixture) {
	host, client := f.open(0, replicated.Options{Shards: 3}), f.open(1, replicated.Options{Client: true})
	ctx, stop := context.WithCancel(f.ctx)
	var writer sync.WaitGroup
	defer writer.Wait()
	defer stop()
	const before = 10
	for i := range before {
		ok(write.Call(f.ctx, host.Shard(i%3), fmt.Sprint(i)))
	}
	writer.Go(func() {
		for i := before; ctx.Err() == nil; i++ {
			ok(write.Call(f.ctx, host.Shard(i%3), fmt.Sprint(i)))
		}
	})
	for round := range 3 {
		name := fmt.Sprint(f.name, "-", round)
		check(f.importAs(name, exportOf(f, client)))
		obj := ok(replicated.Open(f.ctx, f.cluster.Node(1), journals, name, replicated.Options{}))
		got := ok(lines.Cut(f.ctx, obj, time.Now(), none))
		total, want := len(slices.Concat(got...)), make([][]string, 3)
		for i := range max(total, before) {
			want[i%3] = append(want[i%3], fmt.Sprint(i))
		}
		for shard := range want {
			wantLines(f.T, name, got[shard], want[shard]...)
		}
		wantError(f.T, "before the import", errOf(lines.AtVersion(f.ctx, obj.Shard(0), 0, none)), replicated.ErrGone)
		obj.Close()
	}
}

// OB13: a refused import changes nothing.
func testBadImports(f *fixture) {
	obj := f.open(0, replicated.Options{})
	ok(write.Call(f.ctx, obj.Shard(0), "a"))
	good, fresh := exportOf(f, obj), f.name+"-new"
	for i := range good {
		flipped := bytes.Clone(good)
		flipped[i] ^= 1
		wantError(f.T, "truncated", f.importAs(fresh, good[:i]), replicated.ErrInvalid)
		wantError(f.T, "corrupt", f.importAs(fresh, flipped), replicated.ErrInvalid)
	}
	ok(write.Call(f.ctx, obj.Shard(0), "b"))
	obj.Close()
	wantError(f.T, "existing object", f.importAs(f.name, good), replicated.ErrMismatch)
	wantLines(f.T, "existing object", ok(lines.Call(f.ctx, f.open(0, replicated.Options{}).Shard(0), none)), "a", "b")
	node := f.cluster.Node(0)
	with := func(o replicated.Options) error {
		return replicated.Import(f.ctx, node, journals, fresh, bytes.NewReader(good), o)
	}
	wantError(f.T, "shards", with(replicated.Options{Shards: 2}), replicated.ErrMismatch)
	wantError(f.T, "volatile", with(replicated.Options{Volatile: true}), replicated.ErrVolatile)

	f.name += "-version"
	later := exportOf(f, f.openAs(replicated.NewType[journal]("journal").WithVersion(1), 0, replicated.Options{}))
	wantError(f.T, "later version", f.importAs(fresh, later), replicated.ErrUnknownMethod)
	f.name += "-field"
	other := ok(open(f, notes, 0, replicated.Options{}))
	ok(addNoted.Call(f.ctx, other.Shard(0), noted{Note: "a"}))
	wantError(f.T, "other type", f.importAs(fresh, exportOf(f, other)), replicated.ErrMismatch)
	err := replicated.Import(f.ctx, node, plains, fresh, bytes.NewReader(exportOf(f, other)), replicated.Options{})
	wantError(f.T, "new field", err, replicated.ErrUnknownMethod)
	wantError(f.T, "afterwards", replicated.Delete(f.ctx, node, fresh), replicated.ErrNotFound)
}

// OB13: an import whose program ends leaves nothing to open, and the next one replaces it.
func testInterruptedImport(f *fixture) {
	const shards = 32
	obj := f.open(0, replicated.Options{Shards: shards})
	for i := range shards {
		ok(write.Call(f.ctx, obj.Shard(i), fmt.Sprint(i)))
	}
	data, prefix := exportOf(f, obj), f.name
	for round, interrupted := 0, false; !interrupted; round++ {
		f.name = fmt.Sprint(prefix, "-", round)
		program, done := ok(replicated.Connect(f.ctx, f.cluster.Dir(1))), make(chan error)
		go func() {
			done <- replicated.Import(f.ctx, program, journals, f.name, bytes.NewReader(data), replicated.Options{})
		}()
		eventually(f.ctx, f.T, "the import has begun", func() bool {
			return !errors.Is(errOf(open(f, journals, 2, replicated.Options{Client: true})), replicated.ErrNotFound)
		})
		check(program.Close())
		<-done
		_, err := open(f, journals, 0, replicated.Options{})
		if interrupted = err != nil; interrupted {
			wantError(f.T, "open", err, replicated.ErrBusy)
			eventually(f.ctx, f.T, "the node has noticed the end of the program", func() bool {
				err = f.importAs(f.name, data)
				return !errors.Is(err, replicated.ErrBusy)
			})
			if !errors.Is(err, replicated.ErrMismatch) { // the last operation was on its way
				check(err)
			}
		}
		for i, got := range ok(lines.Cut(f.ctx, f.open(1, replicated.Options{}), time.Now(), none)) {
			wantLines(f.T, f.name, got, fmt.Sprint(i))
		}
	}
}

// OB13: an object moves to a cluster of five nodes, and is there after all of them have restarted.
func TestImportIntoAnotherCluster(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	from := &fixture{t, ctx, replicatedtest.Start(t, 1), "journal", false}
	obj := from.open(0, replicated.Options{Shards: 4})
	ok(write.Call(ctx, obj.Shard(3), "a"))
	to := &fixture{t, ctx, replicatedtest.Start(t, 5), "journal", false}
	check(to.importAs(to.name, exportOf(from, obj)))
	for node := range 5 {
		check(to.cluster.Stop(node))
	}
	for node := range 5 {
		check(to.cluster.Restart(ctx, node))
	}
	to.openAll(replicated.Options{})
	wantLines(t, "client", ok(lines.Call(ctx, to.open(4, replicated.Options{Client: true}).Shard(3), none)), "a")
}
