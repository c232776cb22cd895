package replicated_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"dfs/replicated"
	"dfs/replicated/replicatedtest"
)

// TestCluster shares one cluster among the tests that stop no node. Each has an object of its own.
func TestCluster(t *testing.T) {
	t.Parallel()
	c := replicatedtest.Start(t, 3)
	for name, test := range map[string]func(*fixture){
		"order": testOrder, "client": testClient, "history": testHistory, "trim": testTrim, "cut": testCut,
		"panic": testPanic, "triggers": testTriggers, "handover": testHandover, "upgrade": testUpgrade,
		"slow": testSlowReplica, "errors": testErrors, "delete": testDelete, "panics": testManyPanics,
		"rollback": testRollback, "opaque": testSnapshotterRollback, "fields": testNewField,
		"zones": testZones, "diverged": testDivergence, "split": testNoMajority, "copy": testSlowEncoding,
		"random": testRandomUpdate, "blocked": testBlockedHost, "reply": testReplyWithError, "now": testTimedQuery,
		"export": testExport, "query": testBlockedQuery, "replies": testDifferentReplies, "nested": testNestedField,
		"spread": testDivergenceDoesNotSpread, "large": testLargeDivergence, "harmless": testHarmlessReplies,
		"overlap": testRefusedSnapshot, "init": testNewInit, "wider": testWiderArgument,
		"marshaler": testMarshalerRollback, "marshaled": testMarshalerDivergence, "argument": testOpaqueArgument,
		"minority": testNewerMinority,
	} {
		for _, volatile := range []bool{false, true} {
			name := name + map[bool]string{true: "-volatile"}[volatile]
			t.Run(name, func(t *testing.T) { test(&fixture{t, testContext(t), c, name, volatile}) })
		}
	}
	for name, test := range map[string]func(*fixture){
		"snapshots": testConcurrentSnapshots, "rivals": testRivalSnapshots, "imports": testBadImports,
		"interrupted": testInterruptedImport, "stopped": testStoppedHost, "undecodable": testUndecodable,
		"renamed": testRenamedOpaqueField,
	} {
		t.Run(name, func(t *testing.T) { test(&fixture{t, testContext(t), c, name, false}) })
	}
}

type fixture struct {
	*testing.T
	ctx      context.Context
	cluster  *replicatedtest.Cluster
	name     string
	volatile bool
}

func (f *fixture) open(node int, o replicated.Options) *replicated.Object[journal] {
	return f.openAs(journals, node, o)
}

func (f *fixture) openAs(t *replicated.Type[journal], node int, o replicated.Options) *replicated.Object[journal] {
	return ok(open(f, t, node, o))
}

func open[T any](f *fixture, t *replicated.Type[T], node int, o replicated.Options) (*replicated.Object[T], error) {
	o.Volatile = f.volatile
	obj, err := replicated.Open(f.ctx, f.cluster.Node(node), t, f.name, o)
	if err == nil {
		f.Cleanup(obj.Close)
	}
	return obj, err
}

func (f *fixture) openAll(o replicated.Options) []*replicated.Object[journal] {
	return []*replicated.Object[journal]{f.open(0, o), f.open(1, o), f.open(2, o)}
}

func (f *fixture) host(node int) replicated.Host { return ok(f.cluster.Node(node).Host(f.ctx)) }

// OB1, SC1: pipelined senders on all nodes get one order, which keeps the order of each.
func testOrder(f *fixture) {
	const each = 2000
	objects := f.openAll(replicated.Options{})
	want := make([]string, len(objects)*each)
	var senders sync.WaitGroup
	for node, obj := range objects {
		senders.Go(func() {
			var futures []replicated.Future[int]
			for i := range each {
				futures = append(futures, ok(write.Send(f.ctx, obj.Shard(0), fmt.Sprint(node, "/", i))))
			}
			last := 0
			for i, future := range futures {
				n := ok(future.Reply(f.ctx))
				if n <= last {
					f.Errorf("line %d of node %d is at %d, before its predecessor", i, node, n)
				}
				last, want[n-1] = n, fmt.Sprint(node, "/", i)
			}
		})
	}
	senders.Wait()
	for node := range objects {
		wantLines(f.T, "replica", ok(lines.On(f.ctx, objects[0].Shard(0), f.host(node), none)), want...)
	}
	replies := ok(ok(write.Send(f.ctx, objects[1].Shard(0), "last")).Replies(f.ctx))
	for node, r := range replies {
		if r.Host != f.host(node) || r.Reply != len(want)+1 || r.Err != nil {
			f.Errorf("reply %d is %+v", node, r)
		}
	}
	if len(replies) != 3 {
		f.Errorf("%d members have replied", len(replies))
	}
}

// OB3: a program without a replica calls every shard, and gets replies of any length.
func testClient(f *fixture) {
	host := f.open(0, replicated.Options{Shards: 4})
	client := f.open(1, replicated.Options{Client: true})
	long := strings.Repeat("x", replicated.MaxArg-8)
	for i := range client.Shards() {
		if n := ok(write.Call(f.ctx, client.Shard(i), fmt.Sprint(i))); n != 1 {
			f.Errorf("shard %d has %d lines", i, n)
		}
		wantLines(f.T, "host", ok(lines.Call(f.ctx, host.Shard(i), none)), fmt.Sprint(i))
	}
	for range 3 {
		ok(write.Call(f.ctx, host.Shard(2), long))
	}
	wantLines(f.T, "client", ok(lines.Call(f.ctx, client.Shard(2), none)), "2", long, long, long)
	wantError(f.T, "query on a client", errOf(lines.On(f.ctx, host.Shard(0), f.host(1), none)), replicated.ErrNotMember)
	var got []int
	for _, key := range []string{"", "a", "b", "sensor-17"} {
		got = append(got, client.ShardFor(key).Index())
	}
	if want := []int{3, 0, 1, 3}; !slices.Equal(got, want) {
		f.Errorf("the keys map to the shards %v, but stored objects rely on %v", got, want)
	}
}

// OB1: every version is readable, across snapshots and within batches, in any order.
func testHistory(f *fixture) {
	early := time.Now()
	host := f.open(0, replicated.Options{SnapshotBytes: 2000}).Shard(0)
	client := f.open(1, replicated.Options{Client: true}).Shard(0)
	var all []string
	var stamps []replicated.Stamp
	for len(all) < 60 {
		var futures []replicated.Future[int]
		for range 4 {
			all = append(all, fmt.Sprint(len(all)))
			futures = append(futures, ok(write.Send(f.ctx, host, all[len(all)-1])))
		}
		for _, future := range futures {
			stamps = append(stamps, ok(future.Delivered(f.ctx)))
		}
	}
	for _, i := range []int{0, 1, 2, 3, 30, 29, 58, 59, 7, 41, 42} {
		wantLines(f.T, "by version", ok(lines.AtVersion(f.ctx, client, stamps[i].Version, none)), all[:i+1]...)
		upTo := i + 1
		for upTo < len(all) && stamps[upTo].Time.Equal(stamps[i].Time) {
			upTo++
		}
		wantLines(f.T, "by time", ok(lines.At(f.ctx, host, stamps[i].Time, none)), all[:upTo]...)
	}
	wantLines(f.T, "before the first update", ok(lines.At(f.ctx, host, stamps[0].Time.Add(-1), none)))
	wantError(f.T, "version", errOf(lines.AtVersion(f.ctx, client, 1000, none)), replicated.ErrFuture)
	wantError(f.T, "time", errOf(lines.At(f.ctx, client, time.Now().Add(time.Hour), none)), replicated.ErrFuture)
	for _, at := range []time.Time{{}, time.Unix(0, 1), early} {
		wantError(f.T, "before the object", errOf(lines.At(f.ctx, host, at, none)), replicated.ErrGone)
		wantError(f.T, "before the object", errOf(lines.At(f.ctx, client, at, none)), replicated.ErrGone)
	}
}

// History is discarded by size and on request, and a new replica starts from a snapshot.
func testTrim(f *fixture) {
	s := f.open(0, replicated.Options{HistoryBytes: 4000}).Shard(0)
	first, all := stamped(f.ctx, s, "first"), []string{"first"}
	eventually(f.ctx, f.T, "the first version is trimmed", func() bool {
		all = append(all, "more")
		ok(write.Call(f.ctx, s, "more"))
		return errors.Is(errOf(lines.AtVersion(f.ctx, s, first.Version, none)), replicated.ErrGone)
	})
	wantLines(f.T, "new replica", ok(lines.Call(f.ctx, f.open(1, replicated.Options{}).Shard(0), none)), all...)
	if f.volatile {
		wantError(f.T, "trim", s.Trim(f.ctx, time.Now()), replicated.ErrVolatile)
		return
	}
	f.name += "-by-hand"
	s = f.open(0, replicated.Options{}).Shard(0)
	a, b := stamped(f.ctx, s, "a"), stamped(f.ctx, s, "b")
	check(s.Snapshot(f.ctx))
	check(s.Snapshot(f.ctx)) // has nothing to do
	c := stamped(f.ctx, s, "c")
	check(s.Trim(f.ctx, b.Time.Add(-1)))
	wantLines(f.T, "before the snapshot", ok(lines.At(f.ctx, s, a.Time, none)), "a")
	check(s.Trim(f.ctx, c.Time))
	wantError(f.T, "trimmed", errOf(lines.At(f.ctx, s, a.Time, none)), replicated.ErrGone)
	wantLines(f.T, "at the snapshot", ok(lines.At(f.ctx, s, b.Time, none)), "a", "b")
}

// OB3: a writer goes round the shards, so a cut must show a prefix of its updates.
func testCut(f *fixture) {
	objects := f.openAll(replicated.Options{Shards: 3, Replicas: 3})
	var writer sync.WaitGroup
	times := make(chan time.Time, 90)
	writer.Go(func() {
		defer close(times)
		for i := range cap(times) {
			times <- stamped(f.ctx, objects[i%2].Shard(i%3), fmt.Sprint(i)).Time
		}
	})
	written := 0
	for at := range times {
		if written++; written%10 != 0 {
			continue
		}
		for shard, got := range ok(lines.Cut(f.ctx, objects[2], at, none)) {
			if want := (written + 2 - shard) / 3; len(got) != want {
				f.Errorf("after %d updates shard %d has %d lines, want %d", written, shard, len(got), want)
			}
		}
	}
	writer.Wait()
}

// OB1: an update that panics leaves no trace, now or in the past, and its neighbors are unharmed.
func testPanic(f *fixture) {
	s := f.open(0, replicated.Options{}).Shard(0)
	f.open(1, replicated.Options{})
	var futures []replicated.Future[int]
	for _, line := range []string{"a", "b", "panic", "c", "panic", "d"} {
		futures = append(futures, ok(write.Send(f.ctx, s, line)))
	}
	var p *replicated.PanicError
	if err := errOf(futures[2].Reply(f.ctx)); !errors.As(err, &p) || p.Method != "write" || p.Value != "after the change" {
		f.Errorf("the update that panics: %v", err)
	}
	if n := ok(futures[5].Reply(f.ctx)); n != 4 {
		f.Errorf("the last update found %d lines", n)
	}
	f.open(2, replicated.Options{})
	for node := range 3 {
		wantLines(f.T, "replica", ok(lines.On(f.ctx, s, f.host(node), none)), "a", "b", "c", "d")
	}
	wantLines(f.T, "past", ok(lines.AtVersion(f.ctx, s, ok(futures[3].Delivered(f.ctx)).Version, none)), "a", "b", "c")
	if err := errOf(crash.Call(f.ctx, s, 9)); !errors.As(err, &p) || !strings.Contains(err.Error(), "out of range") {
		f.Errorf("the query that panics: %v", err)
	}
	wantError(f.T, "method's error", errOf(write.Call(f.ctx, s, "")), errEmptyLine)
}

// OB1: the panics of a batch share one replay of the history.
func testManyPanics(f *fixture) {
	var replays atomic.Int64
	held, typ := make(chan struct{}), replicated.NewType[journal]("journal")
	write := replicated.NewUpdate(typ, "write", func(j *journal, at replicated.Stamp, line string) (int, error) {
		if line == "first" {
			replays.Add(1)
			<-held // the sender meanwhile collects the others in one batch
		}
		return writeLine(j, at, line)
	})
	s := f.openAs(typ, 0, replicated.Options{}).Shard(0)
	ok(ok(write.Send(f.ctx, s, "first")).Delivered(f.ctx))
	for range 50 {
		ok(write.Send(f.ctx, s, "kept"))
		ok(write.Send(f.ctx, s, "panic"))
	}
	close(held)
	if n := ok(write.Call(f.ctx, s, "last")); n != 52 || replays.Load() != 2 {
		f.Errorf("there are %d lines, and the first was executed %d times", n, replays.Load())
	}
}

// OB5: triggers begin at the join, skip failed updates, may call the object, and survive a panic.
func testTriggers(f *fixture) {
	seen := [2]chan string{make(chan string, 10), make(chan string, 10)}
	opened := make(chan *replicated.Object[journal], 1)
	options := func(node int) replicated.Options {
		return replicated.Options{Triggers: []replicated.Trigger{write.Trigger(func(d replicated.Delivery, line string, n int) {
			seen[node] <- fmt.Sprint(line, " ", n, " ", d.Leader)
			if line == "ping" && d.Leader {
				ok(write.Call(f.ctx, (<-opened).Shard(d.Shard), "pong"))
			}
			panic("in a trigger")
		})}}
	}
	obj := f.open(0, options(0))
	opened <- obj
	ok(write.Call(f.ctx, obj.Shard(0), "early"))
	f.open(1, options(1))
	ok(write.Send(f.ctx, obj.Shard(0), ""))
	ok(write.Send(f.ctx, obj.Shard(0), "ping"))
	wantLines(f.T, "leader", []string{<-seen[0], <-seen[0], <-seen[0]}, "early 1 true", "ping 2 true", "pong 3 true")
	wantLines(f.T, "follower", []string{<-seen[1], <-seen[1]}, "ping 2 false", "pong 3 false")
}

// OB4: shards with a single replica move to new hosts without losing their state.
func testHandover(f *fixture) {
	views := make(chan replicated.View, 100)
	obj := f.open(0, replicated.Options{Shards: 8, Replicas: 1, OnView: func(v replicated.View) { views <- v }})
	for i := range obj.Shards() {
		ok(write.Call(f.ctx, obj.Shard(i), fmt.Sprint(i)))
	}
	f.open(1, replicated.Options{})
	f.open(2, replicated.Options{})
	v := <-views
	for len(v.Hosts) < 3 {
		next := <-views
		if next.Number <= v.Number {
			f.Errorf("view %d follows view %d", next.Number, v.Number)
		}
		v = next
	}
	moved := 0
	for i, hosts := range v.Shards {
		eventually(f.ctx, f.T, "the shard has moved", func() bool { return slices.Equal(ok(obj.Shard(i).Members(f.ctx)), hosts) })
		wantLines(f.T, "shard", ok(lines.Call(f.ctx, obj.Shard(i), none)), fmt.Sprint(i))
		if hosts[0] != f.host(0) {
			moved++
		}
	}
	if moved == 0 || moved == obj.Shards() {
		f.Errorf("%d of %d shards have moved", moved, obj.Shards())
	}
}

// OB2: a new update is refused until all hosts have it, and then an old program cannot skip it.
func testUpgrade(f *fixture) {
	newer := replicated.NewType[journal]("journal")
	replicated.NewUpdate(newer, "write", writeLine)
	count := replicated.NewQuery(newer, "count", func(j *journal, _ struct{}) (int, error) { return len(j.Lines), nil })
	reset := replicated.NewUpdate(newer, "reset", func(j *journal, _ replicated.Stamp, _ struct{}) (struct{}, error) {
		j.Lines = nil
		return none, nil
	})
	old, s := f.open(0, replicated.Options{}), f.openAs(newer, 1, replicated.Options{}).Shard(0)
	wantError(f.T, "update", errOf(reset.Call(f.ctx, s, none)), replicated.ErrUnknownMethod)
	wantError(f.T, "query", errOf(count.On(f.ctx, s, f.host(0), none)), replicated.ErrUnknownMethod)
	wantError(f.T, "other type", errOf(write.Call(f.ctx, s, "a")), replicated.ErrUnknownMethod)
	old.Close()
	ok(reset.Call(f.ctx, s, none))
	if !f.volatile {
		_, err := replicated.Open(f.ctx, f.cluster.Node(0), journals, f.name, replicated.Options{})
		wantError(f.T, "old program", err, replicated.ErrUnknownMethod)
	}
}

// A replica that is stuck delays neither the other replicas nor other objects on its node.
func testSlowReplica(f *fixture) {
	release := make(chan struct{})
	stuck := replicated.NewType[journal]("journal")
	replicated.NewQuery(stuck, "lines", readLines)
	replicated.NewUpdate(stuck, "write", func(j *journal, at replicated.Stamp, line string) (int, error) {
		<-release
		return writeLine(j, at, line)
	})
	s := f.open(0, replicated.Options{}).Shard(0)
	f.openAs(stuck, 1, replicated.Options{})
	var all []string
	for i := range 100 {
		all = append(all, fmt.Sprint(i))
		ok(write.Call(f.ctx, s, all[i]))
	}
	f.name += "-neighbor"
	ok(write.Call(f.ctx, f.open(1, replicated.Options{}).Shard(0), "a"))
	close(release)
	wantLines(f.T, "slow replica", ok(lines.On(f.ctx, s, f.host(1), none)), all...)
}

func testErrors(f *fixture) {
	obj := f.open(0, replicated.Options{Shards: 2})
	open := func(node int, t *replicated.Type[journal], name string, o replicated.Options) error {
		o.Volatile = o.Volatile != f.volatile
		return errOf(replicated.Open(f.ctx, f.cluster.Node(node), t, name, o))
	}
	other, twice := replicated.NewType[journal]("other"), replicated.NewType[journal]("journal")
	replicated.NewUpdate(twice, "write", writeLine)
	replicated.NewQuery(twice, "write", readLines)
	foreign := []replicated.Trigger{write.Trigger(func(replicated.Delivery, string, int) {})}
	ended, cancel := context.WithCancel(f.ctx)
	cancel()
	for _, c := range []struct {
		what      string
		err, want error
	}{
		{"name", open(1, journals, "a/b", replicated.Options{}), replicated.ErrInvalid},
		{"options", open(1, journals, "x", replicated.Options{Shards: 2000}), replicated.ErrInvalid},
		{"method twice", open(1, twice, f.name, replicated.Options{}), replicated.ErrInvalid},
		{"trigger", open(1, other, "x", replicated.Options{Triggers: foreign}), replicated.ErrInvalid},
		{"absent", open(1, journals, "absent", replicated.Options{Client: true}), replicated.ErrNotFound},
		{"type", open(1, other, f.name, replicated.Options{Client: true}), replicated.ErrMismatch},
		{"shards", open(1, journals, f.name, replicated.Options{Shards: 3}), replicated.ErrMismatch},
		{"lifetime", open(1, journals, f.name, replicated.Options{Volatile: true}), replicated.ErrMismatch},
		{"open twice", open(0, journals, f.name, replicated.Options{}), replicated.ErrBusy},
		{"size", errOf(write.Call(f.ctx, obj.Shard(0), strings.Repeat("x", replicated.MaxArg))), replicated.ErrTooLarge},
		{"shard", errOf(write.Call(f.ctx, obj.Shard(2), "a")), replicated.ErrInvalid},
		{"zero shard", errOf(lines.Call(f.ctx, replicated.Shard[journal]{}, none)), replicated.ErrInvalid},
		{"context", errOf(lines.On(ended, obj.Shard(0), f.host(1), none)), context.Canceled},
	} {
		wantError(f.T, c.what, c.err, c.want)
	}
	wantLines(f.T, "after the errors", ok(lines.Call(f.ctx, obj.Shard(0), none)))
	if err := ok(write.Send(f.ctx, obj.Shard(0), "a")).Durable(f.ctx); errors.Is(err, replicated.ErrVolatile) != f.volatile {
		f.Errorf("Durable: %v", err)
	}
	obj.Close()
	wantError(f.T, "closed", errOf(write.Call(f.ctx, obj.Shard(0), "a")), replicated.ErrClosed)
	wantError(f.T, "closed", errOf(write.Call(f.ctx, obj.Shard(1), "a")), replicated.ErrClosed)
	wantError(f.T, "closed", errOf(lines.Call(f.ctx, obj.Shard(0), none)), replicated.ErrClosed)
}

func testDelete(f *fixture) {
	obj, client := f.open(0, replicated.Options{Shards: 2}), f.open(1, replicated.Options{Client: true})
	ok(write.Call(f.ctx, client.Shard(0), "a"))
	wantError(f.T, "hosted", replicated.Delete(f.ctx, f.cluster.Node(2), f.name), replicated.ErrBusy)
	obj.Close()
	check(replicated.Delete(f.ctx, f.cluster.Node(2), f.name))
	wantError(f.T, "again", replicated.Delete(f.ctx, f.cluster.Node(2), f.name), replicated.ErrNotFound)
	wantLines(f.T, "new object", ok(lines.Call(f.ctx, f.open(0, replicated.Options{}).Shard(0), none)))
	select {
	case <-client.Done():
	case <-f.ctx.Done():
	}
	wantError(f.T, "client of the old object", client.Err(), replicated.ErrNotFound)
}

func testReplyWithError(f *fixture) {
	t := replicated.NewType[int]("number")
	swap := replicated.NewUpdate(t, "swap", func(_ *int, _ replicated.Stamp, n int) (int, error) {
		return n, errEmptyLine
	})
	get := replicated.NewQuery(t, "get", func(_ *int, b []byte) ([]byte, error) { return b, errEmptyLine })
	ok(open(f, t, 0, replicated.Options{}))
	s := ok(open(f, t, 1, replicated.Options{Client: true})).Shard(0)
	if n, err := swap.Call(f.ctx, s, 7); n != 7 || !errors.Is(err, errEmptyLine) {
		f.Errorf("update: %v, %v", n, err)
	}
	if r := ok(ok(swap.Send(f.ctx, s, 8)).Replies(f.ctx))[0]; r.Reply != 8 || !errors.Is(r.Err, errEmptyLine) {
		f.Errorf("replies: %+v", r)
	}
	if b, err := get.Call(f.ctx, s, []byte("a")); string(b) != "a" || !errors.Is(err, errEmptyLine) {
		f.Errorf("query: %q, %v", b, err)
	}
}

// The time of a query advances without updates, and falls between those before and after it.
func testTimedQuery(f *fixture) {
	t := replicated.NewType[journal]("journal")
	write := replicated.NewUpdate(t, "write", writeLine)
	stampOf := func(_ *journal, at replicated.Stamp, _ struct{}) (replicated.Stamp, error) { return at, nil }
	now := replicated.NewTimedQuery(t, "now", stampOf)
	f.openAs(t, 0, replicated.Options{})
	s := f.openAs(t, 1, replicated.Options{Client: true}).Shard(0)
	first := ok(ok(write.Send(f.ctx, s, "a")).Delivered(f.ctx))
	present := ok(now.Call(f.ctx, s, none))
	next := ok(ok(write.Send(f.ctx, s, "b")).Delivered(f.ctx))
	if !present.Time.After(first.Time) || !next.Time.After(present.Time) || present.Version < first.Version {
		f.Errorf("a query between %v and %v has %v", first, next, present)
	}
	if got := ok(now.At(f.ctx, s, present.Time, none)); got != present {
		f.Errorf("at %v: %v", present, got)
	}
	if got := ok(now.AtVersion(f.ctx, s, first.Version, none)); got != first {
		f.Errorf("at the version of %v: %v", first, got)
	}
}
