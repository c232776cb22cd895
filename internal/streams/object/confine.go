package object

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/internal/streams/session"
)

// maxPatterns is the most patterns in Rights.Objects.
const maxPatterns = 64

// Rights say what a program that the nodes do not trust may do.
type Rights struct {
	Client   ids.NodeID
	Objects  []string // names, in which * stands for any text
	ReadOnly bool     // it may not send updates
	// Check is called before each request, and fails with errs.AccessDenied once the rights have ended.
	Check func(context.Context) error
	// Wasted is called for each operation that the log has stored, although it has added nothing to its stream.
	// Admit is called before each operation, and fails while there have been too many. Either may be nil.
	Wasted func()
	Admit  func() error
}

// CheckPatterns fails with errs.Invalid unless patterns are valid as Rights.Objects.
func CheckPatterns(patterns []string) error {
	if len(patterns) > maxPatterns {
		return errs.New(errs.Invalid, "a token can name %d objects; use * for more", maxPatterns)
	}
	for _, pattern := range patterns {
		if streams.CheckName(strings.ReplaceAll(pattern, "*", "x")) != nil {
			return errs.New(errs.Invalid, "%q is not the name of an object, with * for any text", pattern)
		}
	}
	return nil
}

// Confine returns a session that passes on to s only what a client of the objects in rights needs, and
// fails with errs.AccessDenied otherwise (OB14). It runs on the node.
func Confine(s session.Session, rights Rights) session.Session {
	if rights.Wasted == nil {
		rights.Wasted = func() {}
	}
	if rights.Admit == nil {
		rights.Admit = func() error { return nil }
	}
	return &confined{inner: s, rights: rights, known: map[streams.ID]*verified{}}
}

// confined does not embed the session, so that a new method is not allowed by default.
type confined struct {
	inner  session.Session
	rights Rights
	failed atomic.Value // the streams.MemberID of the last host that askHosts has not reached

	mu    sync.Mutex
	known map[streams.ID]*verified
}

// verified describes a stream that has belonged to an object. It is immutable. A service may take the
// name later, but only with new streams and other members.
type verified struct {
	state  streams.State
	roster *View
	asked  hlc.Timestamp // the Op.CreatedBy for which it was read
}

func (c *confined) Self() streams.MemberID { return c.inner.Self() }
func (c *confined) Done() <-chan struct{}  { return c.inner.Done() }
func (c *confined) Close()                 { c.inner.Close() }

func denied(what string) error { return errs.New(errs.AccessDenied, "a client may not %s", what) }

// allow fails unless the client may use a name at present.
func (c *confined) allow(ctx context.Context, name string) error {
	matches := func(pattern string) bool {
		ok, _ := path.Match(pattern, name)
		return ok
	}
	if !slices.ContainsFunc(c.rights.Objects, matches) {
		return errs.New(errs.AccessDenied, "the token of this client is for %s, not for %q",
			strings.Join(c.rights.Objects, ", "), name)
	}
	switch err := c.rights.Check(ctx); {
	case err == nil || errs.KindOf(err) == errs.AccessDenied:
		return err
	case ctx.Err() != nil:
		return tasks.Interrupted(ctx)
	default:
		c.Close()
		return errs.Wrap(errs.Unavailable, err, "check the rights of the client")
	}
}

// verify reads the state of a stream, and fails unless it belongs to an object. The streams of a
// service hold the traffic of its clients, with their passwords.
func (c *confined) verify(ctx context.Context, id streams.ID, asked hlc.Timestamp) (*verified, error) {
	state, err := c.inner.State(ctx, id)
	roster := state
	if err == nil && id.Shard != 0 {
		roster, err = c.inner.State(ctx, rosterOf(id.Name))
	}
	if err != nil {
		return nil, err
	}
	if _, err := decodeSpec(id.Name, roster.Spec); err != nil {
		return nil, denied("use a service")
	}
	if roster.Created > state.Created {
		return nil, errs.New(errs.NotFound, "stream %v does not exist", id)
	}
	v := &verified{state, newView(roster.Head, roster.Members, 0, 0), asked}
	c.mu.Lock()
	defer c.mu.Unlock()
	if old := c.known[id]; old != nil && asked == 0 && old.state.Created == state.Created {
		v.asked = old.asked
	}
	c.known[id] = v
	return v, nil
}

// lookup is allow and verify, but returns an earlier result of verify if that is enough.
func (c *confined) lookup(
	ctx context.Context, id streams.ID, asked hlc.Timestamp, enough func(*verified) bool,
) (*verified, error) {
	if err := c.allow(ctx, id.Name); err != nil {
		return nil, err
	}
	c.mu.Lock()
	v := c.known[id]
	c.mu.Unlock()
	if v != nil && enough(v) {
		return v, nil
	}
	return c.verify(ctx, id, asked)
}

func always(*verified) bool { return true }
func never(*verified) bool  { return false }

func (c *confined) Submit(ctx context.Context, op *streams.Op, data []byte, done func(streams.Result, error)) error {
	switch {
	case op.Code == streams.Create && op.Stream.Shard != 0: // a trusted client would finish the host's work
		return errs.New(errs.NotFound, "object %q does not exist yet; a host must open it first", op.Stream.Name)
	case op.Code != streams.Append && op.Code != streams.Confirm || op.Stream.Shard == 0:
		return denied("create, import, host, trim or delete an object")
	case c.rights.ReadOnly:
		return errs.New(errs.AccessDenied, "the token of this client is read-only")
	}
	if err := c.rights.Admit(); err != nil {
		return errs.Wrap(errs.WouldBlock, err, "submit to object %q", op.Stream.Name) // the sender tries again
	}
	passed := *op
	passed.Sender = c.senderID(op.Sender)
	v, err := c.lookup(ctx, op.Stream, op.CreatedBy, func(v *verified) bool { return v.asked == op.CreatedBy })
	if err == nil && op.Code == streams.Append {
		err = c.vet(ctx, v, &passed, data)
	}
	if err != nil {
		return err
	}
	if op.CreatedBy == 0 || op.CreatedBy > v.state.Created {
		passed.CreatedBy = v.state.Created
	}
	return c.inner.Submit(ctx, &passed, data, func(result streams.Result, err error) {
		if result.Prev == (streams.Position{}) { // only a new entry has a predecessor
			c.rights.Wasted()
		}
		done(result, err)
	})
}

// vet fails unless the hosts can execute a batch, because one with an unknown method or field would stop
// them for good (OB2). It fails with errs.WouldBlock while they cannot tell, and the sender tries again.
func (c *confined) vet(ctx context.Context, v *verified, op *streams.Op, data []byte) error {
	if ctx.Err() != nil { // package socket first tries whether Submit blocks
		return tasks.Interrupted(ctx)
	}
	count := 0
	for d := codec.NewDecoder(data); d.Len() > 0; count++ {
		d.Bytes(streams.MaxData)
	}
	if count != op.Count {
		return errs.New(errs.Invalid, "the batch has %d messages, not %d", count, op.Count)
	}
	head, err := c.inner.Head(ctx, rosterOf(op.Stream.Name), 0)
	if err == nil && head.Time != v.roster.Time { // a host of another release may have joined
		v, err = c.verify(ctx, op.Stream, op.CreatedBy)
	}
	if err != nil {
		return err
	}
	err = c.askHosts(ctx, v.roster, (&request{verb: verbVet, stream: op.Stream, arg: data}).encode())
	switch errs.KindOf(err) {
	case errs.OK, errs.Interrupted, errs.Unavailable, errs.WouldBlock:
		return err
	}
	c.rights.Wasted()
	confirm := streams.Op{Code: streams.Confirm, Stream: op.Stream, Sender: op.Sender, Counter: op.Counter}
	if _, failure := client.Submit(ctx, nil, c.inner, &confirm, nil); errs.KindOf(failure) != errs.Stale {
		return failure // nil for a repetition, which must not be reported as refused (SC1)
	}
	return err
}

// askHosts sends a request to one host of each release, if possible on this node, and returns the first
// refusal. It fails with errs.WouldBlock if there is no host, or if one does not answer.
func (c *confined) askHosts(ctx context.Context, roster *View, request []byte) error {
	byRelease := map[string]streams.MemberID{}
	for i, host := range roster.Hosts {
		if release := string(roster.infos[i].Methods); c.prefers(host, byRelease[release]) {
			byRelease[release] = host
		}
	}
	if len(byRelease) == 0 {
		return errs.New(errs.WouldBlock, "the object has no hosts")
	}
	for _, host := range byRelease {
		limited, cancel := context.WithTimeout(ctx, callTimeout)
		_, err := c.inner.Call(limited, host, request)
		cancel()
		switch kind := errs.KindOf(err); {
		case kind == errs.Moved || kind == errs.Busy || kind == errs.Interrupted && ctx.Err() == nil:
			c.failed.Store(host)
			return errs.Wrap(errs.WouldBlock, err, "ask host %v", host)
		case err != nil:
			return err
		}
	}
	return nil
}

// prefers reports whether a is a better host to ask than b, which may be zero.
func (c *confined) prefers(a, b streams.MemberID) bool {
	failed := c.failed.Load()
	return b == streams.MemberID{} || b == failed || a != failed && a.Node == c.inner.Self().Node
}

// senderID returns the ID under which a sender of the client appends, which is the same on all nodes.
// If the client could choose it, the stream would take another sender's batch for a repetition.
func (c *confined) senderID(chosen uint64) uint64 {
	sum := sha256.Sum256(codec.AppendUvarints(nil, uint64(c.rights.Client), chosen))
	return binary.LittleEndian.Uint64(sum[:]) | 1
}

func (c *confined) Read(
	ctx context.Context, id streams.ID, after streams.Position, eager bool,
) ([]streams.Entry, error) {
	if id.Shard != 0 {
		return nil, denied("read the log of an object")
	}
	if _, err := c.lookup(ctx, id, 0, always); err != nil {
		return nil, err
	}
	entries, err := c.inner.Read(ctx, id, after, eager)
	if err != nil {
		return nil, err
	}
	v, err := c.lookup(ctx, id, 0, never) // the name may have changed hands meanwhile
	if err != nil {
		return nil, err
	} else if v.state.Created > after.Time {
		return nil, errs.New(errs.Stale, "object %q was deleted and created again", id.Name)
	}
	return entries, nil
}

func (c *confined) Head(ctx context.Context, id streams.ID, settled hlc.Timestamp) (streams.Position, error) {
	if _, err := c.lookup(ctx, id, 0, always); err != nil {
		return streams.Position{}, err
	}
	return c.inner.Head(ctx, id, settled)
}

func (c *confined) CheckTime(ctx context.Context, t hlc.Timestamp) error {
	return c.inner.CheckTime(ctx, t)
}

func (c *confined) State(ctx context.Context, id streams.ID) (streams.State, error) {
	v, err := c.lookup(ctx, id, 0, never)
	if err != nil {
		return streams.State{}, err
	}
	return v.state, nil
}

func (c *confined) Section(context.Context, streams.ID, hlc.Timestamp, uint32) ([]byte, error) {
	return nil, denied("read the snapshots of an object")
}

func (c *confined) Sync(ctx context.Context, id streams.ID, upTo streams.Position) error {
	if _, err := c.lookup(ctx, id, 0, always); err != nil {
		return err
	}
	return c.inner.Sync(ctx, id, upTo)
}

func (c *confined) Local(context.Context, []streams.ID) ([]bool, error) {
	return nil, denied("host an object")
}

func (c *confined) Call(ctx context.Context, to streams.MemberID, encoded []byte) ([]byte, error) {
	q, err := decodeRequest(encoded)
	if err != nil {
		return nil, err
	}
	if !q.verb.isPublic() {
		return nil, denied("take, read or export a snapshot")
	}
	isMember := func(v *verified) bool { return v.state.Members.Index(to) >= 0 }
	v, err := c.lookup(ctx, q.stream, 0, isMember)
	if err != nil {
		return nil, err
	} else if !isMember(v) {
		return nil, errs.New(errs.Moved, "%v is not a member of stream %v", to, q.stream)
	}
	return c.inner.Call(ctx, to, encoded)
}
