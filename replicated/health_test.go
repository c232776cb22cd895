package replicated_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/replicated"
	"dfs/replicated/replicatedtest"
)

// journalWith returns a type for the methods of journals, whose update first passes its line
// through fn.
func journalWith(fn func(line string) string) *replicated.Type[journal] {
	t := replicated.NewType[journal]("journal")
	replicated.NewQuery(t, "lines", readLines)
	replicated.NewUpdate(t, "write", func(j *journal, at replicated.Stamp, line string) (int, error) {
		return writeLine(j, at, fn(line))
	})
	return t
}

// copies counts the hosts whose line in dfs status satisfies cond.
func (f *fixture) copies(cond func(control.Copy) bool) (n int) {
	var st *control.Status
	eventually(f.ctx, f.T, "the status lists the object", func() bool { // a busy node leaves out what is late
		st = ok(control.GetStatus(f.ctx, f.cluster.Dir(0)))
		return !st.ProgramsIncomplete ||
			slices.ContainsFunc(st.Programs, func(p control.Program) bool { return p.Name == f.name })
	})
	for _, p := range st.Programs {
		for _, c := range p.Copies {
			if p.Name == f.name && cond(c) {
				n++
			}
		}
	}
	return n
}

// warnings counts the hosts whose line in dfs status has a text.
func (f *fixture) warnings(text string) int {
	return f.copies(func(c control.Copy) bool { return strings.Contains(c.Status, text) })
}

// awaitLines waits until the replica on a node answers with the given lines.
func (f *fixture) awaitLines(s replicated.Shard[journal], node int, want ...string) {
	eventually(f.ctx, f.T, fmt.Sprint("node ", node, " has ", want), func() bool {
		got, _ := lines.On(f.ctx, s, f.host(node), none)
		return slices.Equal(got, want)
	})
}

// OB10: the leader differs, and has stored a snapshot. It gets the state of the others, as does a
// later host.
func testDivergence(f *fixture) {
	options := replicated.Options{CheckInterval: 20 * time.Millisecond}
	odd := f.openAs(journalWith(strings.ToUpper), 0, options)
	good := f.open(1, options)
	f.open(2, options)
	first := stamped(f.ctx, good.Shard(0), "a")
	save(f, odd.Shard(0))
	f.awaitLines(good.Shard(0), 0, "a")
	eventually(f.ctx, f.T, "the status shows it", func() bool { return f.warnings("shard 0 has diverged at") == 1 })
	eventually(f.ctx, f.T, "a later snapshot is stored", func() bool {
		return f.volatile || good.Shard(0).Trim(f.ctx, time.Now()) == nil &&
			errors.Is(errOf(lines.AtVersion(f.ctx, good.Shard(0), first.Version, none)), replicated.ErrGone)
	})
	odd.Close()
	f.open(0, options)
	f.awaitLines(good.Shard(0), 0, "a")
}

// OB10: if all replicas differ, they continue with the state of the first, and say so.
func testNoMajority(f *fixture) {
	options := replicated.Options{CheckInterval: 20 * time.Millisecond}
	log := ok(os.Create(filepath.Join(f.TempDir(), "log")))
	defer log.Close()
	options.Logger = slog.New(slog.NewTextHandler(log, nil))
	s := f.open(0, options).Shard(0)
	for node := 1; node < 3; node++ {
		f.openAs(journalWith(func(line string) string { return fmt.Sprint(line, node) }), node, options)
	}
	ok(write.Call(f.ctx, s, "a"))
	for node := range 3 {
		f.awaitLines(s, node, "a")
	}
	eventually(f.ctx, f.T, "the status shows it", func() bool { return f.warnings("without a majority") == 3 })
	conflicts := f.copies(func(c control.Copy) bool { return time.Since(time.Unix(c.Conflict, 0)).Abs() < time.Hour })
	if losers := f.copies(func(c control.Copy) bool { return c.Divergences == 1 }); conflicts != 3 || losers != 2 {
		f.Errorf("%d hosts report a conflict, and %d a divergence", conflicts, losers)
	}
	if text := string(ok(os.ReadFile(log.Name()))); !strings.Contains(text, "majority=false") {
		f.Errorf("the log has %q", text)
	}
}

// OB10: the replicas of a Snapshotter without a digest compare their replies.
func testDifferentReplies(f *fixture) {
	var s replicated.Shard[document[int]]
	var add *replicated.Update[document[int], int, int]
	var get *replicated.Query[document[int], struct{}, int]
	for node, factor := range []int{1, 1, 2} {
		t := replicated.NewType[document[int]]("document")
		add = replicated.NewUpdate(t, "add", func(d *document[int], _ replicated.Stamp, n int) (int, error) {
			d.body += factor * n
			return d.body, nil
		})
		get = replicated.NewQuery(t, "get", func(d *document[int], _ struct{}) (int, error) { return d.body, nil })
		s = ok(open(f, t, node, replicated.Options{CheckInterval: 20 * time.Millisecond})).Shard(0)
	}
	ok(add.Call(f.ctx, s, 1))
	eventually(f.ctx, f.T, "the third replica is rebuilt", func() bool {
		n, _ := get.On(f.ctx, s, f.host(2), none)
		return n == 1
	})
}

// OB10: so do those of a state that encodes itself.
func testMarshalerDivergence(f *fixture) {
	var s replicated.Shard[marshaled[int]]
	var add *replicated.Update[marshaled[int], int, int]
	for node, factor := range []int{1, 1, 2} {
		t := replicated.NewType[marshaled[int]]("t")
		add = replicated.NewUpdate(t, "add", func(m *marshaled[int], _ replicated.Stamp, n int) (int, error) {
			m.body += factor * n
			return m.body, nil
		})
		s = ok(open(f, t, node, replicated.Options{CheckInterval: 20 * time.Millisecond})).Shard(0)
	}
	ok(add.Call(f.ctx, s, 1))
	eventually(f.ctx, f.T, "the third replica is rebuilt", func() bool {
		n, _ := add.Call(f.ctx, s, 0)
		return n == 1
	})
}

// OB10: replies that differ cost no replica its state while the states are equal.
func testHarmlessReplies(f *fixture) {
	log := ok(os.Create(filepath.Join(f.TempDir(), "log")))
	defer log.Close()
	options := replicated.Options{CheckInterval: 20 * time.Millisecond, Logger: slog.New(slog.NewTextHandler(log, nil))}
	var s replicated.Shard[document[int]]
	var set *replicated.Update[document[int], int, int]
	for node := range 3 {
		t := replicated.NewType[document[int]]("document")
		set = replicated.NewUpdate(t, "set", func(d *document[int], _ replicated.Stamp, n int) (int, error) {
			d.body = n
			return node / 2, nil
		})
		s = ok(open(f, t, node, options)).Shard(0)
	}
	eventually(f.ctx, f.T, "the states are compared", func() bool {
		ok(set.Call(f.ctx, s, 1))
		text := string(ok(os.ReadFile(log.Name())))
		if strings.Contains(text, "diverged") {
			f.Fatal(text)
		}
		return strings.Contains(text, "the states are equal")
	})
}

// OB16: the state of a faulty replica reaches nobody, although no periodic check has found it.
func testDivergenceDoesNotSpread(f *fixture) {
	options := replicated.Options{CheckInterval: time.Hour, HangTimeout: time.Hour, Replicas: replicated.AllHosts}
	odd, good := f.openAs(journalWith(strings.ToUpper), 0, options), f.open(1, options)
	f.open(2, options)
	ok(write.Call(f.ctx, good.Shard(0), "a"))
	save(f, odd.Shard(0))
	late := ok(replicated.Connect(f.ctx, f.cluster.Dir(0)))
	defer late.Close()
	options.Volatile = f.volatile
	s := ok(replicated.Open(f.ctx, late, journals, f.name, options)).Shard(0)
	wantLines(f.T, "a new replica", ok(lines.Call(f.ctx, s, none)), "a")
}

// A heavy state is too slow for a live digest in an ordinary check.
type heavy struct{ N int }

func (h *heavy) Digest(w io.Writer) error {
	time.Sleep(110 * time.Millisecond) // a replica lets a digest pause it for 100 ms
	return json.NewEncoder(w).Encode(h.N)
}

// OB10: a query has changed one live state, which no copy shows.
func testLargeDivergence(f *fixture) {
	t := replicated.NewType[heavy]("heavy")
	add := replicated.NewUpdate(t, "add", func(h *heavy, _ replicated.Stamp, n int) (int, error) { return h.N, nil })
	spoil := replicated.NewQuery(t, "spoil", func(h *heavy, n int) (int, error) {
		if n != 0 {
			h.N = n
		}
		return h.N, nil
	})
	var s replicated.Shard[heavy]
	for node := range 2 {
		s = ok(open(f, t, node, replicated.Options{CheckInterval: time.Hour, HangTimeout: time.Hour})).Shard(0)
	}
	ok(spoil.On(f.ctx, s, f.host(1), 1))
	client := ok(open(f, t, 2, asClient))
	for checks := 0; ; checks++ {
		var n int
		eventually(f.ctx, f.T, "the replica answers", func() bool {
			var err error
			n, err = spoil.On(f.ctx, s, f.host(1), 0)
			return err == nil
		})
		if n == 0 {
			return
		}
		if checks == 40 { // each finds it with a chance of a half
			f.Fatal("the replica is not rebuilt")
		}
		ok(add.Call(f.ctx, s, 1))
		ok(client.Export(f.ctx, io.Discard)) // begins a check without the pause between periodic ones
	}
}

// A host whose donor cannot encode its state waits until an update has corrected that.
func testRefusedSnapshot(f *fixture) {
	if !f.volatile {
		return
	}
	t := replicated.NewType[[][]byte]("parts")
	split := replicated.NewUpdate(t, "split", func(parts *[][]byte, _ replicated.Stamp, b []byte) (bool, error) {
		*parts = [][]byte{b, b[1:]}
		return true, nil
	})
	s := ok(open(f, t, 0, replicated.Options{})).Shard(0)
	ok(split.Call(f.ctx, s, []byte("overlap")))
	opened := make(chan error, 1)
	go func() { opened <- errOf(open(f, t, 1, replicated.Options{})) }()
	eventually(f.ctx, f.T, "the host waits", func() bool {
		return len(opened) > 0 || f.warnings("waits for its state") == 1
	})
	ok(split.Call(f.ctx, s, []byte("x")))
	check(<-opened)
}

// A tally is not deterministic. It is a Digester, so its first digest is taken from a copy.
type tally struct{ N int64 }

func (t *tally) Digest(w io.Writer) error { return json.NewEncoder(w).Encode(t.N) }

// OB10: the replicas end up equal even if no copy of the state equals another.
func testRandomUpdate(f *fixture) {
	var counter atomic.Int64
	t := replicated.NewType[tally]("tally")
	draw := replicated.NewUpdate(t, "draw", func(t *tally, _ replicated.Stamp, _ struct{}) (struct{}, error) {
		t.N = counter.Add(1)
		return none, nil
	})
	get := replicated.NewQuery(t, "get", func(t *tally, _ struct{}) (int64, error) { return t.N, nil })
	var s replicated.Shard[tally]
	for node := range 2 {
		s = ok(open(f, t, node, replicated.Options{CheckInterval: 100 * time.Millisecond})).Shard(0)
	}
	ok(draw.Call(f.ctx, s, none))
	eventually(f.ctx, f.T, "the replicas are equal", func() bool {
		other, _ := get.On(f.ctx, s, f.host(1), none)
		return other == ok(get.On(f.ctx, s, f.host(0), none))
	})
}

// A bulky state stands for a large one. Encoding it lasts until the test allows it to end.
type bulky struct {
	n    int
	gate *gate
}

type gate struct {
	closed  atomic.Bool
	entered atomic.Int32
}

func (b *bulky) Snapshot(w io.Writer) error {
	if b.gate != nil {
		for b.gate.entered.Add(1); b.gate.closed.Load(); time.Sleep(time.Millisecond) {
			if _, err := w.Write(nil); err != nil {
				return err
			}
		}
	}
	return json.NewEncoder(w).Encode(b.n)
}

func (b *bulky) Restore(r io.Reader) error { return json.NewDecoder(r).Decode(&b.n) }
func (b *bulky) Digest(w io.Writer) error  { return b.Snapshot(w) }

// OB9: updates continue while a snapshot and digests are under way, and these are right afterwards.
func testSlowEncoding(f *fixture) {
	g := new(gate)
	t := replicated.NewType[bulky]("bulky")
	add := replicated.NewUpdate(t, "add", func(b *bulky, _ replicated.Stamp, n int) (int, error) {
		b.n, b.gate = b.n+n, g
		return b.n, nil
	})
	options := replicated.Options{CheckInterval: 20 * time.Millisecond, HangTimeout: time.Hour}
	s, total := ok(open(f, t, 0, options)).Shard(0), 0
	work := func(entries int32) {
		for until := g.entered.Load() + entries; g.entered.Load() < until; {
			total = ok(add.Call(f.ctx, s, 1))
		}
	}
	work(2) // the replica learns that the state is small
	g.closed.Store(true)
	defer g.closed.Store(false)
	var other *replicated.Object[bulky]
	var saving sync.WaitGroup
	saving.Go(func() {
		save(f, s)
		other = ok(open(f, t, 1, options))
	})
	for g.entered.Store(0); g.entered.Load() == 0; {
		total = ok(add.Call(f.ctx, s, 1))
	}
	for range 20 {
		total = ok(add.Call(f.ctx, s, 1))
	}
	g.closed.Store(false)
	saving.Wait()
	for _, r := range ok(ok(add.Send(f.ctx, other.Shard(0), 1)).Replies(f.ctx)) {
		if r.Reply != total+1 {
			f.Errorf("after %d updates: %+v", total+1, r)
		}
	}
}

func (f *fixture) awaitMembers(s replicated.Shard[journal], want ...replicated.Host) {
	eventually(f.ctx, f.T, fmt.Sprint("the members are ", want), func() bool {
		got := ok(s.Members(f.ctx))
		missing := func(h replicated.Host) bool { return !slices.Contains(got, h) }
		return len(got) == len(want) && !slices.ContainsFunc(want, missing)
	})
}

// OB12: a host that is blocked in an update loses its replica to a spare one, and returns later.
func testBlockedHost(f *fixture) {
	var blocked atomic.Int32 // the node
	blocked.Store(-1)
	released, release := context.WithCancel(f.ctx)
	defer release()
	options := replicated.Options{Replicas: 2, HangTimeout: 500 * time.Millisecond}
	var hosts []replicated.Host
	for node := range int32(3) {
		f.openAs(journalWith(func(line string) string {
			if blocked.Load() == node {
				<-released.Done()
			}
			return line
		}), int(node), options)
		hosts = append(hosts, f.host(int(node)))
	}
	caller := ok(replicated.Connect(f.ctx, f.cluster.Dir(0)))
	defer caller.Close()
	client := ok(replicated.Open(f.ctx, caller, journals, f.name, replicated.Options{Client: true}))
	var view replicated.View
	eventually(f.ctx, f.T, "all hosts are there", func() bool {
		view = client.View()
		return len(view.Hosts) == 3
	})
	s, placed := client.Shard(0), view.Shards[0]
	f.awaitMembers(s, placed...)
	node := slices.Index(hosts, placed[0])
	blocked.Store(int32(node))
	ok(ok(write.Send(f.ctx, s, "a")).Replies(f.ctx))
	f.awaitMembers(s, slices.Delete(hosts, node, node+1)...)
	ok(write.Call(f.ctx, s, "b"))
	release()
	f.awaitLines(s, node, "a", "b")
}

// OB12: a query that never returns keeps the updates of its replica waiting, so the host is
// replaced.
func testBlockedQuery(f *fixture) {
	entered, release := make(chan struct{}), make(chan struct{})
	defer close(release)
	t, options := replicated.NewType[journal]("journal"), replicated.Options{HangTimeout: 500 * time.Millisecond}
	write := replicated.NewUpdate(t, "write", writeLine)
	block := replicated.NewQuery(t, "block", func(*journal, struct{}) (struct{}, error) {
		close(entered)
		<-release
		return none, nil
	})
	s := f.openAs(t, 0, options).Shard(0)
	other := f.open(1, options).Shard(0)
	go func() { _, _ = block.Call(f.ctx, s, none) }()
	<-entered
	ok(write.Call(f.ctx, s, "a")) // gets its reply from the other host
	f.awaitMembers(other, f.host(1))
}

// A query that outlasts the timeouts of a call and of a host runs once, while updates continue.
func TestSlowQuery(t *testing.T) {
	f := &fixture{t, testContext(t), replicatedtest.Start(t, 2), "slow", false}
	var runs atomic.Int32
	released, release := context.WithCancel(f.ctx)
	defer release()
	typ, options := replicated.NewType[journal]("journal"), replicated.Options{HangTimeout: 2 * time.Second}
	write := replicated.NewUpdate(typ, "write", writeLine)
	slow := replicated.NewQuery(typ, "slow", func(*journal, struct{}) (struct{}, error) {
		runs.Add(1)
		<-released.Done()
		return none, nil
	})
	hosts := []*replicated.Object[journal]{f.openAs(typ, 0, options), f.openAs(typ, 1, options)}
	client := ok(f.cluster.Dial(f.ctx, replicated.Grant{Objects: []string{f.name}}))
	s, done := ok(replicated.Open(f.ctx, client, typ, f.name, asClient)).Shard(0), make(chan error, 1)
	go func() { done <- errOf(slow.Call(f.ctx, s, none)) }()
	eventually(f.ctx, t, "the query runs", func() bool { return runs.Load() > 0 })
	for _, host := range hosts {
		ok(write.Call(f.ctx, host.Shard(0), "a"))
	}
	time.Sleep(3500 * time.Millisecond) // longer than HangTimeout, and than the 3 s after which a call moves on
	if members := ok(s.Members(f.ctx)); len(members) != 2 || runs.Load() != 1 {
		t.Errorf("the query has run %d times, and the members are %v", runs.Load(), members)
	}
	release()
	check(<-done)
}

// hostEnv makes the test binary a host. It holds a data directory and the name of an object.
const hostEnv = "REPLICATED_TEST_HOST"

func TestMain(m *testing.M) {
	dir, name, isHost := strings.Cut(os.Getenv(hostEnv), "\n")
	if !isHost {
		os.Exit(m.Run())
	}
	ctx := context.Background()
	ok(replicated.Open(ctx, ok(replicated.Connect(ctx, dir)), journals, name, replicated.Options{}))
	ok(io.Copy(io.Discard, os.Stdin)) // until the test ends
}

// OB12: the only replica is in a stopped process. Another host takes over, and the first returns
// later.
func testStoppedHost(f *fixture) {
	options := replicated.Options{Replicas: 1, HangTimeout: 500 * time.Millisecond}
	f.open(0, options).Close()
	cmd := exec.CommandContext(f.ctx, os.Args[0])
	cmd.Env, cmd.Stderr = append(os.Environ(), hostEnv+"="+f.cluster.Dir(0)+"\n"+f.name), os.Stderr
	defer ok(cmd.StdinPipe()).Close()
	check(cmd.Start())
	defer func() { _ = errors.Join(cmd.Process.Kill(), cmd.Wait()) }()
	client := f.open(1, replicated.Options{Client: true})
	ok(write.Call(f.ctx, client.Shard(0), "a"))
	stopped := ok(client.Shard(0).Members(f.ctx))[0]
	check(cmd.Process.Signal(syscall.SIGSTOP))
	f.open(0, options) // the shard map prefers the earlier host of a node
	f.awaitMembers(client.Shard(0), f.host(0))
	if n := ok(write.Call(f.ctx, client.Shard(0), "b")); n != 2 {
		f.Errorf("the new host has %d lines", n)
	}
	eventually(f.ctx, f.T, "the host is out", func() bool { return !slices.Contains(client.View().Hosts, stopped) })
	check(cmd.Process.Signal(syscall.SIGCONT))
	eventually(f.ctx, f.T, "the host is back", func() bool { return slices.Contains(client.View().Hosts, stopped) })
}
