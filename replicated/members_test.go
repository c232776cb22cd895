package replicated_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"dfs/internal/node/datadir"
	"dfs/replicated"
	"dfs/replicated/replicatedtest"
	"dfs/tests/testenv"
)

const secret = "a secret for the tests"

// listed is the programs on one list, in the order of their addresses.
type listed struct {
	*testing.T
	ctx     context.Context
	configs []replicated.Config
	nodes   []*replicated.Node
}

func newListed(t *testing.T, n int) *listed {
	l := &listed{T: t, ctx: testContext(t), nodes: make([]*replicated.Node, n)}
	var peers []string
	for range n {
		peers = append(peers, testenv.FreeAddress(t))
	}
	for _, address := range slices.Sorted(slices.Values(peers)) {
		config := replicated.Config{Dir: t.TempDir(), Listen: address, Peers: peers, Secret: secret}
		l.configs = append(l.configs, config)
	}
	t.Cleanup(func() {
		for i := range l.nodes {
			l.stop(i)
		}
	})
	return l
}

// start starts programs concurrently, and waits for them.
func (l *listed) start(which ...int) {
	var starting sync.WaitGroup
	for _, i := range which {
		starting.Go(func() { l.nodes[i] = ok(replicated.Start(l.ctx, l.configs[i])) })
	}
	starting.Wait()
}

func (l *listed) stop(which ...int) {
	for _, i := range which {
		if l.nodes[i] != nil {
			check(l.nodes[i].Close())
		}
	}
}

// wantRefused starts the first program with each change to its configuration. The keys are parts of
// the errors.
func (l *listed) wantRefused(changes map[string]func(*replicated.Config)) {
	l.Helper()
	for want, change := range changes {
		c := l.configs[0]
		change(&c)
		_, err := replicated.Start(l.ctx, c)
		if !errors.Is(err, replicated.ErrInvalid) || !strings.Contains(err.Error(), want) {
			l.Errorf("got %v, want %q", err, want)
		}
	}
}

func (l *listed) wipe(which ...int) {
	for _, i := range which {
		l.stop(i)
		check(os.RemoveAll(l.configs[i].Dir))
	}
}

// wantWaiting starts programs for a while, until they give a reason, and checks that they get no node.
func (l *listed) wantWaiting(reason string, which ...int) {
	eventually(l.ctx, l.T, "the programs say "+reason, func() bool {
		ctx, cancel := context.WithTimeout(l.ctx, 2*time.Second)
		defer cancel()
		failures := make([]error, len(l.configs))
		var starting sync.WaitGroup
		for _, i := range which {
			starting.Go(func() { _, failures[i] = replicated.Start(ctx, l.configs[i]) })
		}
		starting.Wait()
		explained := true
		for _, i := range which {
			if !errors.Is(failures[i], context.DeadlineExceeded) || datadir.IsDataDir(l.configs[i].Dir) {
				l.Fatalf("program %d has not waited: %v", i, failures[i])
			}
			explained = explained && strings.Contains(failures[i].Error(), reason)
		}
		return explained
	})
}

// write adds a durable line through a program, and returns the number of lines.
func (l *listed) write(i int) int {
	o := ok(replicated.Open(l.ctx, l.nodes[i], journals, "j", replicated.Options{}))
	defer o.Close()
	sent := ok(write.Send(l.ctx, o.Shard(0), "line"))
	check(sent.Durable(l.ctx))
	return ok(sent.Reply(l.ctx))
}

// ND21: whichever program loses its directory, it returns to the one cluster with its former ID.
func TestPeers(t *testing.T) {
	l := newListed(t, 3)
	l.wantWaiting(l.configs[2].Listen, 0, 1)
	l.start(2, 1, 0)
	l.write(0)
	wantError(t, "a token for an unlisted node", errOf(l.nodes[0].Token(l.ctx)), replicated.ErrInvalid)
	for i := range 3 {
		id := l.nodes[i].ID()
		l.wipe(i)
		if l.start(i); l.nodes[i].ID() != id || l.write(i) != i+2 {
			t.Fatalf("program %d was node %d, and is node %d or has lost lines", i, id, l.nodes[i].ID())
		}
	}

	l.stop(0, 1, 2)
	l.start(0, 1, 2)
	if n := l.write(1); n != 5 {
		t.Errorf("there are %d lines after a restart", n)
	}

	l.stop(2)
	l.wipe(0, 1)
	l.wantWaiting("refused", 0, 1)
	l.start(2)
	l.wantWaiting("no quorum", 0, 1)
}

// ND3: a program returns without its directory, in which the incarnations were an hour ahead of the clock.
func TestPeerWithEarlierClock(t *testing.T) {
	t.Parallel()
	l := newListed(t, 3)
	l.start(0, 1, 2)
	l.stop(2)
	ahead := uint32(time.Now().Add(time.Hour).Unix())
	check(datadir.SkipIncarnations(l.configs[2].Dir, ahead))
	check(datadir.SkipIncarnations(filepath.Join(l.configs[2].Dir, "groups", "1"), ahead))
	l.start(2)
	l.write(2)

	l.wipe(2)
	l.start(2)
	if n := l.write(2); n != 2 {
		t.Errorf("there are %d lines after two writes", n)
	}
}

func TestPeersGrow(t *testing.T) {
	l := newListed(t, 4)
	all := l.configs[0].Peers
	for i := 1; i < 4; i++ {
		l.configs[i].Peers = []string{l.configs[1].Listen, l.configs[2].Listen, l.configs[3].Listen}
	}
	l.start(1, 2, 3)
	l.write(1)
	l.wantRefused(map[string]func(*replicated.Config){
		"its list is":    func(*replicated.Config) {},
		"another secret": func(c *replicated.Config) { c.Secret += "?" },
	})
	for i := 1; i < 4; i++ {
		l.stop(i)
		l.configs[i].Peers = all
		l.start(i)
	}
	if l.start(0); l.nodes[0].ID() != 4 || l.write(0) != 2 {
		t.Errorf("the first on the new list is node %d, or lacks a line", l.nodes[0].ID())
	}

	// ND21: the programs on this list could found a cluster without asking the others.
	l.stop(0)
	l.configs[0].Peers = []string{l.configs[0].Listen, l.configs[1].Listen}
	wantError(t, "a list without half the nodes", errOf(replicated.Start(l.ctx, l.configs[0])), replicated.ErrInvalid)
}

func TestPeersMistakes(t *testing.T) {
	t.Parallel()
	l := newListed(t, 3)
	l.wantRefused(map[string]func(*replicated.Config){
		"at least 16":     func(c *replicated.Config) { c.Secret = "short" },
		"has 0":           func(c *replicated.Config) { c.Peers = nil },
		"has 1":           func(c *replicated.Config) { c.Peers = []string{c.Listen} },
		"twice":           func(c *replicated.Config) { c.Peers = []string{c.Listen, c.Listen} },
		"unusable":        func(c *replicated.Config) { c.Peers = []string{c.Listen, "nowhere"} },
		"not on the list": func(c *replicated.Config) { c.Listen = "127.0.0.1:1" },
		"excludes":        func(c *replicated.Config) { c.Create = true },
	})

	// The program with the mistake fails, and the others wait until it is corrected.
	var others sync.WaitGroup
	others.Go(func() { l.start(1, 2) })
	wrong := l.configs[0]
	wrong.Secret += "?"
	wantError(t, "another secret", errOf(replicated.Start(l.ctx, wrong)), replicated.ErrInvalid)
	l.start(0)
	others.Wait()
}

// With one replica, a lost directory is lost data, which only the operator gives up.
func TestLastReplicaIsKept(t *testing.T) {
	t.Parallel()
	l := newListed(t, 3)
	l.configs[0].Replicas = 1
	l.start(0, 1, 2)
	l.wipe(0)
	starting, stop := context.WithCancel(l.ctx)
	go func() { // a node that had joined would wait for the lost data
		defer stop()
		for starting.Err() == nil && !datadir.IsDataDir(l.configs[0].Dir) {
			time.Sleep(10 * time.Millisecond)
		}
	}()
	_, err := replicated.Start(starting, l.configs[0])
	if stop(); !errors.Is(err, replicated.ErrLost) {
		t.Fatalf("Start: got error %v", err)
	}
	n := l.nodes[1]
	wantError(t, "Remove", n.Remove(l.ctx, 1, replicated.RemoveOptions{}), replicated.ErrLost)
	wantError(t, "Replace", errOf(n.Replace(l.ctx, 1, replicated.RemoveOptions{})), replicated.ErrLost)
	if len(ok(n.Losses(l.ctx, 1))) == 0 {
		t.Error("Losses is empty")
	}
	ok(n.Replace(l.ctx, 1, replicated.RemoveOptions{Force: true}))
}

func TestRemoveAndReplace(t *testing.T) {
	ctx, c := testContext(t), replicatedtest.Start(t, 5)
	n, plain := c.Node(0), replicated.RemoveOptions{}
	wantMembers := func(want string) {
		t.Helper()
		eventually(ctx, t, "the members are "+want, func() bool {
			var got []string
			for _, m := range ok(n.Members(ctx)) {
				got = append(got, fmt.Sprint(m.ID, map[bool]string{true: "+", false: "-"}[m.Up]))
			}
			slices.Sort(got)
			return strings.Join(got, " ") == want
		})
	}
	o := ok(replicated.Open(ctx, n, journals, "j", replicated.Options{Shards: 8}))
	for i := range o.Shards() {
		check(ok(write.Send(ctx, o.Shard(i), "kept")).Durable(ctx))
	}
	wantMembers("1+ 2+ 3+ 4+ 5+")
	wantError(t, "remove itself", n.Remove(ctx, 1, plain), replicated.ErrInvalid)
	wantError(t, "remove a running node", n.Remove(ctx, 2, plain), replicated.ErrBusy)
	wantError(t, "replace a running node", errOf(n.Replace(ctx, 2, plain)), replicated.ErrBusy)
	for _, id := range []int{-1, 0, 6, 1<<32 + 2} {
		err := n.Remove(ctx, id, replicated.RemoveOptions{Force: true})
		wantError(t, "remove an unknown node", err, replicated.ErrNotFound)
	}

	check(c.Replace(ctx, 1))
	wantMembers("1+ 2+ 3+ 4+ 5+")
	check(c.Stop(4))
	wantMembers("1+ 2+ 3+ 4+ 5-")
	check(n.Remove(ctx, 5, plain))
	wantMembers("1+ 2+ 3+ 4+")

	check(c.Stop(3))
	wantMembers("1+ 2+ 3+ 4-")
	check(c.Restart(ctx, 3))
	o.Close()
	o = ok(replicated.Open(ctx, c.Node(1), journals, "j", replicated.Options{}))
	for i := range o.Shards() {
		wantLines(t, "on the new node", ok(lines.Call(ctx, o.Shard(i), none)), "kept")
	}
}
