package leasetest

import (
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/fs/fsstore"
	"dfs/internal/fs/lease"
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/stripe"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards"
	"dfs/shards/capacity"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
	"dfs/shards/statemachine"
)

// Shards is the number of data shards.
const Shards = 2

// machine is the filesystem with one more operation, DeclareLoss.
type machine struct{ fsmachine.Machine }

// DeclareLoss is an operation that stands for the rewind of a shard.
const DeclareLoss = "declare a loss"

func (m machine) Validate(f dataformat.Format, sub ids.Subgroup, op []byte) error {
	if string(op) == DeclareLoss {
		return nil
	}
	return m.Machine.Validate(f, sub, op)
}

func (m machine) Apply(
	f dataformat.Format, w index.Writer, sub ids.Subgroup, at hlc.Timestamp, op []byte, data statemachine.DataRef,
) (errs.Kind, []byte) {
	if string(op) == DeclareLoss {
		contents.DeclareLoss(w, at-1, at, namespace.MaxReserved)
		return errs.OK, nil
	}
	return m.Machine.Apply(f, w, sub, at, op, data)
}

// A Mount is a router without replicas, its leases and its outbox.
type Mount struct {
	*lease.Holder
	T         *testing.T
	ID        ids.NodeID
	Router    *router.Router
	Outbox    *outbox.Outbox
	WriteBack *outbox.WriteBack
	Scarce    atomic.Bool  // for outbox.Config.IsSpaceScarce
	Recalled  atomic.Int32 // calls of Observer.Recalled
	Full      *atomic.Bool // makes the cluster's disks full; set by Run
}

// Run runs a test in virtual time, with the namespace on node 1, the data on node 2, and two mounts.
func Run(t *testing.T, test func(t *testing.T, c *routertest.Cluster, reader, writer *Mount)) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // until the holders have noticed the end of their routers
		var full atomic.Bool
		disk := func() shards.Disk {
			if full.Load() {
				return shards.Disk{Total: capacity.Unlimited.Total}
			}
			return capacity.Unlimited
		}
		c := routertest.New(t, routertest.Config{
			App: machine{}, Shards: Shards, Groups: 2, Router: router.Config{Query: fsstore.Query}, Disk: disk,
		})
		c.Move(2, 1, 2)
		reader, writer := NewMount(t, c, 8, false), NewMount(t, c, 9, false)
		writer.Full = &full
		writer.Do(ids.Namespace, namespace.Init{}.Encode())
		test(t, c, reader, writer)
	})
}

// NewMount adds a mount. A disabled mount takes no leases and rights.
func NewMount(t *testing.T, c *routertest.Cluster, id ids.NodeID, disabled bool) *Mount {
	m, began := &Mount{T: t, ID: id, Router: c.Router(id)}, time.Now()
	m.Holder = lease.New(lease.Config{
		Router: m.Router, Self: namespace.Holder{Node: id, Incarnation: m.Router.Incarnation()}, Shards: Shards,
		Monotonic: func() time.Duration { return time.Since(began) }, Disabled: disabled,
		Physical: physical,
	})
	noGroups := func() [][]ids.Subgroup { return nil }
	cfg := outbox.Config{
		Router: m.Router, Stripes: stripe.NewWriter(stripe.Config{Router: m.Router, Roomy: noGroups}), Physical: physical,
		IsSpaceScarce: m.Scarce.Load, StillAlone: m.Sharer().StillAlone,
	}
	if !disabled {
		cfg.Leases = m.Holder
	}
	m.Outbox = outbox.New(cfg)
	m.WriteBack = m.Outbox.WriteBack()
	m.Observe(lease.Observer{Granted: func() {}, Recalled: func([]namespace.Claim) { m.Recalled.Add(1) }})
	m.Router.SetObserver(group.Observer{Applied: m.OnApply, Acknowledged: func(ids.Subgroup, []byte) {}})
	return m
}

func physical() hlc.Timestamp { return hlc.FromTime(time.Now()) }

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// Submit submits an operation, without any intent.
func (m *Mount) Submit(sub ids.Subgroup, op []byte, data ...[]byte) *router.Call {
	if sub == ids.Namespace {
		op = namespace.WithAuthor(op, ids.Author{Node: m.ID})
	}
	return must(m.Router.Foreground().Submit(m.T.Context(), sub, op, slices.Concat(data...), router.SubmitOptions{}))
}

// Do is Submit for an operation that must succeed, and returns its result.
func (m *Mount) Do(sub ids.Subgroup, op []byte, data ...[]byte) []byte {
	m.T.Helper()
	res := must(m.Submit(sub, op, data...).Wait(m.T.Context()))
	if res.Kind != errs.OK {
		m.T.Fatal(res.Kind)
	}
	return res.Body
}

// Create creates an inode.
func (m *Mount) Create(dir ids.Ino, name string, t namespace.Type) ids.Ino {
	m.T.Helper()
	op := namespace.Create{Parent: dir, Name: name, Mode: t.Mode()}
	return must(namespace.DecodeCreateResult(m.Do(ids.Namespace, op.Encode()))).Ino
}

// TimeIntent takes an intent, and returns how long that took.
func (m *Mount) TimeIntent(c namespace.Claim) time.Duration {
	began := time.Now()
	must(0, m.Intend(m.T.Context(), c))
	return time.Since(began)
}

// AppendTo appends a byte to a file, under an intent.
func (m *Mount) AppendTo(dir, file ids.Ino) {
	m.TimeIntent(ContentsOf(dir, file))
	defer m.Release(ContentsOf(dir, file))
	m.Do(ids.ShardOf(file, Shards), contents.Append{Ino: file}.Encode(), []byte("x"))
}

// Gets misses a lease often enough to earn it, and reports whether the mount has it then.
func (m *Mount) Gets(c namespace.Claim) bool {
	for range 10 {
		if m.Remaining(c) == 0 {
			m.Missed(index.NewScope(m.T.Context()), c, 0)
		}
	}
	synctest.Wait()
	return m.Remaining(c) > 0
}

// MustGet is Gets for a lease that the mount must get.
func (m *Mount) MustGet(c namespace.Claim) {
	m.T.Helper()
	if !m.Gets(c) {
		m.T.Fatalf("no lease on %+v", c)
	}
}

// Applied returns a subgroup's state in the router's cache.
func (m *Mount) Applied(sub ids.Subgroup) index.Reader {
	return m.Router.Applied(index.NewScope(m.T.Context()), sub)
}

// ListingOf returns the claim on the entries of a directory.
func ListingOf(dir ids.Ino) namespace.Claim {
	return namespace.Claim{Dir: dir, Parts: namespace.Listing, For: dir}
}

// ContentsOf returns the claim on the contents of a file in a directory.
func ContentsOf(dir, file ids.Ino) namespace.Claim {
	return namespace.Claim{Dir: dir, Parts: namespace.Contents, For: file}
}

// Scope returns a new Scope that lasts as long as the test.
func (m *Mount) Scope() index.Scope { return index.NewScope(m.T.Context()) }
