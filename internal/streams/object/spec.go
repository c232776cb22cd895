package object

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/internal/streams/session"
)

const (
	// MaxShards is the most shards of an object.
	MaxShards = streams.MaxShard
	// DefaultReplicas is the default of Options.Replicas.
	DefaultReplicas = 3

	kindObject = "object"
)

// spec is the streams.State.Spec of a roster: what is fixed when an object is created.
type spec struct {
	Kind     string `json:"kind"`
	Summary  string `json:"summary"`
	Type     string `json:"type"`
	Shards   int    `json:"shards"`
	Replicas int    `json:"replicas"`
	Volatile bool   `json:"volatile,omitempty"`
	Deleting bool   `json:"deleting,omitempty"`

	Importing uint64 `json:"importing,omitempty"` // the random ID of an unfinished import
}

func (s spec) describe() string {
	lifetime := "persistent"
	replicas := fmt.Sprint(s.Replicas)
	if s.Volatile {
		lifetime = "volatile"
	}
	if s.Replicas == AllHosts {
		replicas = "all hosts"
	}
	return fmt.Sprintf("type %s, %s, shards: %d, replicas: %s", s.Type, lifetime, s.Shards, replicas)
}

// op returns the operation that creates the roster of an object.
func (s spec) op(name string) *streams.Op {
	s.Summary = s.describe()
	s.Kind = kindObject
	if s.Importing != 0 {
		s.Summary += ", import not finished"
	}
	encoded, _ := json.Marshal(s) // cannot fail
	return &streams.Op{Code: streams.Create, Stream: rosterOf(name), Volatile: true, Spec: encoded}
}

// replacing returns the operation that installs s in a roster without members, if that still has
// old.
func (s spec) replacing(name string, old []byte) *streams.Op {
	op := s.op(name)
	op.Replace = true
	op.Old = old
	return op
}

func rosterOf(name string) streams.ID { return streams.ID{Name: name} }

func streamOf(name string, shard int) streams.ID {
	return streams.ID{Name: name, Shard: uint16(shard + 1)}
}

// decodeSpec parses the specification of a roster. It fails with errs.Exists.
func decodeSpec(name string, b []byte) (s spec, err error) {
	err = json.Unmarshal(b, &s)
	if err != nil || s.Kind != kindObject || s.Shards < 1 || s.Shards > MaxShards || s.Replicas < AllHosts {
		return spec{}, errs.New(errs.Exists, "the name %q belongs to a service; choose another", name)
	}
	return s, nil
}

func errDeleting(name string) error {
	return errs.New(errs.Busy, "object %q is being deleted; if that was interrupted, delete it again", name)
}

func errImporting(name string) error {
	return errs.New(errs.Busy,
		"object %q is being imported; if that was interrupted, import it again or delete it", name)
}

// errLeftOver reports a shard that is older than its roster, and so does not belong to the object. A program can leave
// such a shard behind if it opens an object while another deletes it. With release 0.2.0, a crash can do so too.
func errLeftOver(name string) error {
	return errs.New(errs.Busy, "parts of an earlier object %q are left over; delete it, and open it again", name)
}

// ensure returns the specification of an object, which a host creates if necessary, and the time at
// which its last stream was created. It waits until no crash can undo that (OB7), and starts over if
// the session ends first.
func (n *Node) ensure(
	ctx context.Context, typ *Type, name string, o *Options,
) (s spec, created hlc.Timestamp, err error) {
	err = n.client.Do(ctx, func(c session.Session) (err error) {
		if s, created, err = n.create(ctx, c, typ, name, o); err == nil {
			_, err = c.Head(ctx, streamOf(name, s.Shards-1), created)
		}
		if err != nil && tasks.Closed(c.Done()) {
			return errs.Unavailable
		}
		return err
	})
	return s, created, err
}

// create is ensure without the wait.
//
// All steps use the session c, because only a session keeps their order across groups. A crash may undo the roster that
// c has read. The next session would then create shards without a roster, and the next roster would be later than they.
func (n *Node) create(
	ctx context.Context, c session.Session, typ *Type, name string, o *Options,
) (spec, hlc.Timestamp, error) {
	wanted := spec{
		Type: typ.Name, Shards: cmp.Or(o.Shards, 1), Replicas: cmp.Or(o.Replicas, DefaultReplicas), Volatile: o.Volatile,
	}
	roster, err := c.State(ctx, rosterOf(name))
	if errs.KindOf(err) == errs.NotFound {
		if o.Client {
			return spec{}, 0, errs.New(errs.NotFound, "object %q does not exist; a host must open it first", name)
		}
		if _, err = client.Submit(ctx, n.sched, c, wanted.op(name), nil); err == nil || errs.KindOf(err) == errs.Exists {
			roster, err = c.State(ctx, rosterOf(name))
		}
	}
	if err != nil {
		return spec{}, 0, err
	}
	s, err := decodeSpec(name, roster.Spec)
	wanted.Shards = cmp.Or(o.Shards, s.Shards)
	wanted.Replicas = cmp.Or(o.Replicas, s.Replicas)
	wanted.Volatile = o.Volatile || o.Client && s.Volatile
	switch {
	case err != nil:
	case s.Importing != 0: // OB13
		err = errImporting(name)
	case s.Deleting:
		err = errDeleting(name)
	case s.describe() != wanted.describe():
		err = errs.New(errs.Exists, "object %q exists with {%s}, not {%s}; open it as it is, or delete it",
			name, s.describe(), wanted.describe())
	default:
		last, err := n.ensureShards(ctx, c, name, s, roster.Created)
		if err == nil && last.Created < roster.Created {
			err = errLeftOver(name)
		}
		return s, last.Created, err
	}
	return s, 0, err
}

// ensureShards creates the streams of the shards in ascending order, and returns the last one. since
// is when the roster was created.
func (n *Node) ensureShards(
	ctx context.Context, c session.Session, name string, s spec, since hlc.Timestamp,
) (streams.State, error) {
	last, err := c.State(ctx, streamOf(name, s.Shards-1))
	missing := errs.KindOf(err)
	if missing != errs.NotFound && missing != errs.Lost {
		return last, err
	}
	for shard := range s.Shards {
		create := streams.Op{Code: streams.Create, Stream: streamOf(name, shard), Volatile: s.Volatile, Since: since}
		result, err := client.Submit(ctx, n.sched, c, &create, nil)
		if err == nil && result.Time < since { // the stream has existed, and its last entry precedes the roster
			return last, errLeftOver(name)
		}
		if imported := errs.KindOf(err) == errs.Exists && missing == errs.Lost; err != nil && !imported {
			return last, err
		}
	}
	return c.State(ctx, streamOf(name, s.Shards-1))
}

// Delete deletes an object with its history. It fails with errs.NotFound, or with errs.Busy while the
// object has hosts. An interrupted Delete can be repeated, and until then the object cannot be opened.
func (n *Node) Delete(ctx context.Context, name string) error {
	if err := streams.CheckName(name); err != nil {
		return err
	}
	err := n.client.DeleteAll(ctx, name, func(roster streams.State, err error) ([]*streams.Op, error) {
		return planDeletion(name, roster, err)
	})
	if errs.KindOf(err) == errs.Busy {
		return errs.New(errs.Busy, "object %q has hosts; close it on all of them first", name)
	}
	return err
}

// planDeletion returns the operations that delete an object. The first keeps the object from being opened. err is
// that of reading the roster.
func planDeletion(name string, roster streams.State, err error) ([]*streams.Op, error) {
	switch {
	case errs.KindOf(err) == errs.NotFound:
		return nil, errs.New(errs.NotFound, "object %q does not exist", name)
	case errs.KindOf(err) == errs.Lost:
		return client.Deletions(name, MaxShards), nil
	}
	s, err := decodeSpec(name, roster.Spec)
	if err != nil {
		return nil, err
	}
	s.Deleting = true
	return append([]*streams.Op{s.replacing(name, nil)}, client.Deletions(name, s.Shards)...), nil
}
