package faults

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/api/health"
	"dfs/internal/api/mountcall"
	"dfs/internal/backup/archive"
	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/rpc"
	"dfs/internal/streams"
	"dfs/replicated"
	"dfs/shards/placement"
)

// A tally is a replicated object that counts its updates. Their argument only fills the log.
type tally struct{ N int }

var (
	tallies   = replicated.NewType[tally]("tally")
	readTally = replicated.NewQuery(tallies, "read", func(s *tally, _ struct{}) (int, error) { return s.N, nil })
	addTally  = replicated.NewUpdate(tallies, "add", func(s *tally, _ replicated.Stamp, _ string) (int, error) {
		s.N++
		return s.N, nil
	})
)

// counters are an object, a key in Redis and a file, which count steps in that order. So at a consistent cut, none
// is ahead of an earlier one, and the first is at most one ahead of the last.
type counters struct {
	c     *cluster
	node  *replicated.Node
	shard replicated.Shard[tally]
	redis *copies
	calls *process
}

// openCounters hosts the object at node 1, and starts copies of Redis on the given nodes.
func (c *cluster) openCounters(nodes ...int) *counters {
	ctx, cancel := context.WithTimeout(c.t.Context(), waitTimeout)
	defer cancel()
	node := must(replicated.Connect(ctx, c.Nodes[0].Config.Data))(c.t)
	c.t.Cleanup(func() { node.Close() })
	options := replicated.Options{SnapshotBytes: 16 << 10, HistoryBytes: 64 << 10}
	object := must(replicated.Open(ctx, node, tallies, "tally", options))(c.t)
	redis := c.replicate(c.t, "redis", "--log-limit 64KiB --check-interval 100ms", redisServer, nodes...)
	return &counters{c, node, object.Shard(0), redis, spawn(c.t, "calls")}
}

// step advances the counters, and returns the new value of the object.
func (s *counters) step() int {
	ctx, cancel := context.WithTimeout(s.c.t.Context(), waitTimeout)
	defer cancel()
	n := must(addTally.Call(ctx, s.shard, strings.Repeat("x", 1000)))(s.c.t)
	s.redis.expect(1, fmt.Sprint("SET count ", n), "OK")
	s.calls.must(s.c.t, call{Op: "put", Path: s.c.path(1, "count"), Data: strconv.Itoa(n)})
	return n
}

// read returns the three values. It reads the file through mount n.
func (s *counters) read(n int) (object, redis, file int) {
	t := s.c.t
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	return must(readTally.Call(ctx, s.shard, struct{}{}))(t), must(strconv.Atoi(s.redis.ask(1, "GET count")))(t),
		must(strconv.Atoi(s.calls.must(t, call{Op: "get", Path: s.c.path(n, "count")}).Data))(t)
}

// expect checks that all counters have a value.
func (s *counters) expect(n, want int) {
	s.c.t.Helper()
	if object, redis, file := s.read(n); object != want || redis != want || file != want {
		s.c.t.Errorf("FT10: the object has %d, Redis %d and the file %d, want %d", object, redis, file, want)
	}
}

// stepThroughTrim takes steps until the log of the object has lost its present end, and the backup has a later cut.
func (s *counters) stepThroughTrim() (last int) {
	user := s.c.attach(1)
	defer user.Close()
	id := streams.ID{Name: "tally", Shard: 1}
	head := user.state(id).Head.Version
	waitFor(s.c.t, "the object to trim its log", func() bool { s.step(); return user.state(id).Start.Version > head })
	now := hlc.FromTime(time.Now())
	waitFor(s.c.t, "a round", func() bool { last = s.step(); return s.c.backup().Latest > now })
	return last
}

// FT10: an object and a server that trim their logs come back from a backup, at the same cut as the files. That
// holds at the last cut, on five nodes after a restore that was cut off, and at a moment between two cuts.
func TestBackupOfPrograms(t *testing.T) {
	old, key, target := startWithClients(t, 3, 1), newBackupKey(t), filepath.Join(t.TempDir(), "backup")
	old.inMount(1, `: >count; mkdir tmp; dfs quota set tmp --size 1GiB; head -c 4M /dev/urandom >tmp/orphan`)
	old.command(1, 0, "backup", "init", target, "--recipient", key.recipient, "--interval", "100ms")
	old.inMount(4, `dfs backup exclude tmp && dfs backup include tmp`) // on the client
	s := old.openCounters(1, 2)
	s.calls.must(t, call{Op: "hold", Path: old.path(4, "tmp", "orphan")})
	s.calls.must(t, call{Op: "unlink", Path: old.path(4, "tmp", "orphan")})
	s.stepThroughTrim()

	old.command(1, 0, "backup", "set", "--interval", "1h")
	old.command(1, 0, "backup", "sync")
	s.step()
	then := s.step()
	root := mountcall.Target{Mount: mountcall.Mount{Dir: old.path(1)}}
	between := must(mountcall.ResolveTime(t.Context(), root, ""))(t)
	s.step()
	old.command(1, 0, "backup", "set", "--interval", "100ms")
	old.command(1, 0, "backup", "sync")

	s.redis.awaitTrim(1, func() {
		s.redis.fillRedis(1)()
		time.Sleep(100 * time.Millisecond) // a server waits some seconds before it takes a snapshot
	})
	last := s.stepThroughTrim()
	if old.quotaBytes("tmp") == 0 {
		t.Fatal("the quota does not count the orphan, so it cannot show that one is reaped")
	}
	s.redis.kill(1, 2)
	old.destroy()
	s.node.Close()

	t.Run("Between", func(t *testing.T) {
		c := startWithClients(t, 1, 0)
		if got := c.restore(target, key, "--at", mountcall.FormatTime(between)); got.At != between {
			t.Errorf("restored %v, want %v", got.At, between)
		}
		s := c.openCounters(1)
		s.expect(1, then)
		s.step()
		s.expect(1, then+1)
	})

	t.Run("Interrupted", func(t *testing.T) {
		const client = 6
		c := startWithClients(t, 5, 1)
		c.awaitLayout("all nodes to hold data", 3, func(holders []ids.NodeID) bool { return len(holders) == 5 })
		c.inMount(client, `for i in $(seq 100); do ls; test ! -e count; done`) // so that it caches the empty root
		c.interruptRestore(target, key)
		c.command(2, 0, "backup", "restore", "--cancel")
		lister := spawn(t, "calls")
		list := call{Op: "list", Path: c.path(client)}
		for range 100 { // so that the client has a lease on the empty root when the restore begins
			if got := lister.must(t, list).Data; got != "" {
				t.Fatalf("after the restore was called off, the client lists %q", got)
			}
		}
		c.interruptRestore(target, key)
		waiting := lister.doAsync(list)
		c.kill(3)
		c.stop(3)   // removes the stale mount
		c.launch(3) // it will not serve before the restore ends
		c.awaitHealth(health.Restoring)
		if out := c.command(1, 8, "status"); !strings.Contains(out, "run dfs backup restore again") {
			t.Errorf("dfs status does not say what to do:\n%s", out)
		}

		c.restore(target, key)
		if got := await(t, "the call that has waited", waiting).Data; got != "count\ntmp\n" {
			t.Errorf("FT10: the client lists %q", got)
		}
		c.awaitMembers(3, 5)
		s := c.openCounters(1, 3, 5)
		object, redis, file := s.read(client)
		if object < redis || redis < file || object > file+1 || file <= then || object > last {
			t.Errorf("FT10: the object has %d, Redis %d and the file %d, which is no cut between steps %d and %d",
				object, redis, file, then, last)
		}
		s.step()
		s.expect(client, object+1)
		s.redis.expectEqual(1, 3, 5)
		waitFor(t, "the orphan to be reaped", func() bool { return c.quotaBytes("tmp") == 0 })
		c.awaitHealth("")
	})
}

// quotaBytes returns the bytes that count against the quota of a directory.
func (c *cluster) quotaBytes(dir string) int64 {
	return decode[[]struct{ Bytes int64 }](c.t, c.inMount(1, `dfs quota --json "$1"`, dir))[0].Bytes
}

// interruptRestore does what dfs backup restore does, but stops as if it was killed after some of its imports.
func (c *cluster) interruptRestore(target string, key backupKey) {
	t := c.t
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	keys := must(format.ParseIdentities(strings.NewReader(string(must(os.ReadFile(key.file))(t)))))(t)
	a := archive.Archive{Store: must(store.Open(store.Location{Target: target}))(t), Keys: keys, InMemory: true}
	image := must(a.Load(ctx, 0))(t)
	defer image.Close()
	if _, err := image.Restore(ctx, &doomedRestore{data: c.Nodes[0].Config.Data}); !errors.Is(err, errKilled) {
		t.Fatalf("the restore has ended with %v", err)
	}
}

var errKilled = errors.New("killed")

// A doomedRestore is an archive.Cluster that fails once it has imported the namespace.
type doomedRestore struct {
	data string // directory of a node
	dead atomic.Bool
}

func (r *doomedRestore) Check(ctx context.Context, shards int) (hlc.Timestamp, error) {
	return control.CheckRestore.Call(ctx, r.data, shards)
}

func (r *doomedRestore) Survey(ctx context.Context) (placement.Site, error) {
	return control.SurveyRestore.Call(ctx, r.data, rpc.None{})
}

func (r *doomedRestore) Begin(ctx context.Context, owner []ids.Group) (uint64, error) {
	return control.BeginRestore.Call(ctx, r.data, owner)
}

func (r *doomedRestore) Import(ctx context.Context, req control.ImportRequest) error {
	if r.dead.Load() {
		return errKilled
	}
	_, err := control.Import.Call(ctx, r.data, req)
	if req.Sub == ids.Namespace {
		r.dead.Store(true)
	}
	return err
}

func (r *doomedRestore) Finish(context.Context, control.FinishRestoreRequest) error { return errKilled }
