package sim

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/fabric/sim"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/nvm/nvmtest"
	"dfs/shards"
	"dfs/shards/statemachine"
	"dfs/versionlog"
	"dfs/views"
)

// kvMachine is a key-value store. An operation is a key, and its data is the new value. The key's
// row holds the value's LSN and a revision, which reveals lost or repeated operations.
type kvMachine struct{ statemachine.Defaults }

const kvShard ids.Subgroup = 1

const kvValueSize = 5000

func kvDecode(row []byte) (revision, lsn uint64) {
	if row == nil {
		return 0, 0
	}
	return binary.BigEndian.Uint64(row), binary.BigEndian.Uint64(row[8:])
}

func (kvMachine) Apply(
	f dataformat.Format, w index.Writer, _ ids.Subgroup, _ hlc.Timestamp, key []byte, value statemachine.DataRef,
) (errs.Kind, []byte) {
	row, _ := w.Get(key)
	revision, _ := kvDecode(row)
	w.Put(key, binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, revision+1), value.LSN))
	return errs.OK, nil
}

func (kvMachine) References(
	x *index.Index, _ index.Reader, sub ids.Subgroup, fn func(statemachine.DataRef) error,
) (err error) {
	x.Values(sub, []byte{0}, []byte{0xff}, func(_, row []byte) bool {
		_, lsn := kvDecode(row)
		err = fn(statemachine.DataRef{LSN: lsn, Len: kvValueSize})
		return err == nil
	})
	return err
}

// kvCluster runs kvMachine on three nodes with two data replicas, in virtual time.
type kvCluster struct {
	*testing.T
	net   *sim.Network
	rng   *rand.Rand
	nodes [3]kvNode
}

type kvNode struct {
	*shards.Node // nil while the node is down
	fab          fabric.Fabric
	self         views.Member
	disk         *nvmtest.CrashableDir
	state        views.PersistentState
}

func (c *kvCluster) check(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

// start starts n with an empty index, which the engine rebuilds from the log.
func (c *kvCluster) start(n *kvNode) {
	log, err := versionlog.Open(versionlog.Config{Dir: n.disk, SegmentSize: versionlog.MinSegmentSize})
	c.check(err)
	n.self.Incarnation++
	n.Node, err = shards.New(shards.Config{
		Machine: kvMachine{}, Self: n.self, Nodes: []views.Peer{{Node: 1}, {Node: 2}, {Node: 3}},
		Shards: 1, RingBytes: 64 << 10,
		Log: log, Index: index.New(index.NewMem(), index.Config{}), ViewState: n.state,
		SaveState: func(s views.PersistentState) error { n.state = s; return nil },
		Physical:  func() hlc.Timestamp { return hlc.Timestamp(time.Hour) + hlc.Timestamp(c.net.Now()) },
		Monotonic: func() time.Duration { return time.Duration(c.net.Now()) },
		Work:      func(fn func()) { fn() },
		Sync:      func() { n.Synced(log.Sync()) },
	})
	c.check(err)
	n.fab = c.net.Endpoint(n.self.Node, n.Events())
	n.Start(n.fab)
}

// runUntil steps the running nodes once per millisecond until done returns true.
func (c *kvCluster) runUntil(done func() bool) {
	c.Helper()
	for deadline := c.net.Now() + int64(time.Minute); !done(); {
		next := c.net.Now() + int64(time.Millisecond)
		if next > deadline {
			c.Fatal("no progress for a minute")
		}
		c.net.At(next, func() {})
		for c.net.Now() < next {
			c.net.Step()
		}
		for _, n := range c.nodes {
			if n.Node != nil {
				n.Step()
				c.check(n.Err())
			}
		}
	}
}

func (c *kvCluster) await(p shards.Pending, err error) index.Reader {
	c.Helper()
	c.check(err)
	c.runUntil(p.Ready)
	r, err := p.Wait(c.Context())
	c.check(err)
	return r
}

// kvPut is one write and the state that it must leave.
type kvPut struct {
	key      []byte
	revision uint64
	at       hlc.Timestamp
}

func (p kvPut) value() []byte {
	return fmt.Appendf(nil, "%s%*d", p.key, kvValueSize-len(p.key), p.revision)
}

// putWithFault writes durably through a random node. While the write is in flight, a link breaks
// or another node loses power.
func (c *kvCluster) putWithFault(p *kvPut) {
	order := c.rng.Perm(len(c.nodes))
	writer, victim := &c.nodes[order[0]], &c.nodes[order[1]]
	var call *shards.Call
	c.runUntil(func() bool {
		var err error
		call, err = writer.Submit(context.Background(), kvShard, p.key, p.value(), shards.SubmitOptions{NoWait: true})
		if shards.RetryAfter(err) == nil {
			c.check(err)
		}
		return call != nil
	})
	faultAt := c.net.Now() + c.rng.Int64N(int64(3*time.Millisecond))
	c.runUntil(func() bool { return c.net.Now() >= faultAt })
	if c.rng.IntN(2) == 0 {
		c.net.Break(writer.self.Node, victim.self.Node)
	} else {
		c.check(victim.fab.Close())
		victim.Node, victim.disk = nil, victim.disk.Crash(c.rng)
	}
	c.await(writer.SyncAsync())
	c.runUntil(call.Ready)
	result, err := call.Wait(c.Context())
	c.check(err)
	p.at = result.Timestamp
	if victim.Node == nil {
		c.start(victim)
	}
}

// expect checks that r, a state of node n, shows p.
func (c *kvCluster) expect(n kvNode, r index.Reader, p kvPut) {
	c.Helper()
	row, _ := r.Get(p.key)
	revision, lsn := kvDecode(row)
	if revision != p.revision {
		c.Fatalf("node %d: key %s has revision %d, want %d", n.self.Node, p.key, revision, p.revision)
	}
	value := make([]byte, kvValueSize)
	read := n.Data().ReadDataAsync(lsn, 0, value)
	c.runUntil(read.Ready)
	c.check(read.Wait(c.Context()))
	if string(value) != string(p.value()) {
		c.Fatalf("node %d: revision %d of key %s has the wrong value", n.self.Node, revision, p.key)
	}
}

func (c *kvCluster) collectGarbage(n kvNode) {
	gc := n.GC().Begin(nil, func(int) error { return nil })
	for more := true; more; {
		c.runUntil(gc.Ready)
		var err error
		more, err = gc.Next(c.Context())
		c.check(err)
	}
}

// The engine replicates a machine other than the filesystem. Despite faults, every node applies
// each write once (SM1), and can read every revision (G3) after garbage collection (SM2).
func TestKeyValueMachine(t *testing.T) {
	for seed := range uint64(10) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			c := &kvCluster{T: t, net: sim.New(sim.Config{Seed: seed, Tear: 0.2}), rng: rand.New(rand.NewPCG(seed, 1))}
			for i := range c.nodes {
				c.nodes[i] = kvNode{self: views.Member{Node: ids.NodeID(i + 1)}, disk: nvmtest.NewCrashableDir()}
				c.start(&c.nodes[i])
			}
			const keys = 4
			var history []kvPut
			for i := range uint64(32) {
				p := kvPut{key: fmt.Append(nil, "key", i%keys), revision: i/keys + 1}
				c.putWithFault(&p)
				history = append(history, p)
				for _, n := range c.nodes {
					c.expect(n, c.await(n.ReadLatestAsync(kvShard)), p)
				}
			}
			for _, n := range c.nodes {
				c.collectGarbage(n)
				for _, p := range history {
					c.expect(n, c.await(n.ReadAtAsync(kvShard, p.at)), p)
				}
			}
		})
	}
}
