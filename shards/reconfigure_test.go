package shards

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/views"
)

// reconfigure sets the configured nodes, retrying until it succeeds.
func (c *testCluster) reconfigure(by int, nodes ...ids.NodeID) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	for ctx.Err() == nil {
		err := c.members[by].node.Reconfigure(ctx, func([]views.Peer) (out []views.Peer) {
			for _, n := range nodes {
				out = append(out, views.Peer{Node: n})
			}
			return out
		})
		if err == nil {
			return
		}
	}
	c.t.Fatalf("timed out reconfiguring to %v", nodes)
}

// awaitFullView waits until the given nodes are the members, and checks that each has all data.
func (c *testCluster) awaitFullView(by int, nodes ...ids.NodeID) {
	c.t.Helper()
	limit := time.Now().Add(30 * time.Second)
	for {
		s, err := c.members[by].node.Status(context.Background())
		if err != nil {
			c.t.Fatal(err)
		}
		if s.Open && slices.Equal(s.View.NodeIDs(), nodes) && len(s.View.Members) == len(nodes) {
			break
		}
		if time.Now().After(limit) {
			c.t.Fatalf("timed out: view %+v", s.View)
		}
		c.members[by].node.Sync(context.Background()) // paces the loop
	}
	for _, node := range nodes {
		_, metadataOnly := c.members[node-1].dataRecords()
		if len(metadataOnly) > 0 {
			c.t.Fatalf("G9: node %d lacks the data of %d records", node, len(metadataOnly))
		}
	}
}

// G9: the group goes on without a removed node, and a node that is added obtains all data.
func TestRemoveAndAddNode(t *testing.T) {
	const size = 2_000_000
	c := newTestCluster(t, 4)
	c.do(0, ids.Namespace, namespace.Init{}.Encode())
	rng := rand.New(rand.NewPCG(2, 1))
	files := map[ids.Ino][]byte{}
	write := func(ino ids.Ino) {
		data := make([]byte, size)
		for i := range data {
			data[i] = byte(rng.Uint32())
		}
		for off := 0; off < size; off += 200_000 {
			c.do(int(ino)%3, ids.ShardOf(ino, 2), contents.Write{Ino: ino, Off: int64(off)}.Encode(), data[off:off+200_000])
		}
		files[ino] = data
	}
	for ino := range ids.Ino(4) {
		write(20 + ino)
	}
	gone, left := 4, []ids.NodeID{1, 2, 3}
	by := int(left[0]) - 1
	c.reconfigure(by, left...)
	c.kill(int(left[2]) - 1)
	c.start(int(left[2]) - 1)
	write(40)
	c.awaitFullView(by, left...)
	c.kill(gone - 1)
	check := func() {
		t.Helper()
		for ino, want := range files {
			for _, n := range left {
				if got := c.readAll(int(n)-1, ino, size); !bytes.Equal(got, want) {
					t.Fatalf("node %d read wrong contents of file %d", n, ino)
				}
			}
		}
	}
	check()
	c.start(gone - 1)
	c.reconfigure(by, 1, 2, 3, 4)
	write(41)
	c.awaitFullView(by, 1, 2, 3, 4)
	left = []ids.NodeID{1, 2, 3, 4}
	check()
}

// G4: a node that has lost its state and repeats an incarnation of its predecessor stops before its
// first operation, which the replicas would drop as a duplicate.
func TestIncarnationOfPredecessor(t *testing.T) {
	for _, repeated := range []uint32{1, 3} {
		c := newTestCluster(t, 3)
		m := c.members[2]
		c.kill(2)
		m.inc = 2
		c.start(2)
		c.do(2, ids.Namespace, namespace.Init{}.Encode())
		c.kill(2)
		c.reconfigure(0, 1, 2)

		m.log = &memLog{}
		m.durable = views.PersistentState{}
		m.inc = repeated - 1
		c.start(2)
		c.reconfigure(0, 1, 2, 3)
		_, err := m.node.Submit(t.Context(), ids.Namespace, createExclusive("file"), nil, SubmitOptions{})
		if err == nil {
			t.Fatalf("incarnation %d has submitted an operation after incarnation 3", repeated)
		}
		var reused *IncarnationError
		if err := <-m.ended; !errors.As(err, &reused) || reused.Last != 3 {
			t.Fatalf("incarnation %d has stopped with %v", repeated, err)
		}
		m.ended <- nil // for kill
		c.kill(2)

		m.inc = reused.Last
		c.start(2)
		c.do(2, ids.Namespace, createExclusive("file"))
	}
}
