package object

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/internal/streams/session"
)

// localityInterval is how often a host checks which of the object's streams its node stores.
const localityInterval = 2 * time.Second

// maxMethods is the most updates, signatures and fields that fit into a host's Info. Senders take
// the host to lack the rest.
const maxMethods = 512

// errEvicted says that a view lacks this session, which happens while its node is cut off or it
// hangs.
var errEvicted = errs.New(errs.Unavailable, "evicted from the view")

// followRoster keeps the view current, and a host in the roster, until the object ends.
func (o *Object) followRoster() {
	var last session.Session
	for o.Err() == nil {
		s, err := o.node.client.Session(o.ctx)
		if err == nil {
			last = s
			err = o.followRosterIn(s)
		}
		switch kind := errs.KindOf(err); {
		case kind == errs.NotFound:
			o.fail(errs.New(errs.NotFound, "object %q was deleted", o.name))
		case s == nil || kind == errs.Busy || kind == errs.TooLarge || kind == errs.Invalid || kind == errs.Lost,
			kind == errs.AccessDenied:
			o.fail(err)
		}
		_ = o.sched.Sleep(o.ctx, client.RetryInterval) // the loop checks the context
	}
	if !o.options.Client {
		o.node.leave(last, rosterOf(o.name))
	}
}

// followRosterIn does the work of followRoster in one session.
func (o *Object) followRosterIn(s session.Session) error {
	ctx, cancel := context.WithCancel(o.ctx)
	group := tasks.Group{Scheduler: o.sched}
	defer group.Wait()
	defer cancel()
	id := rosterOf(o.name)
	if !o.options.Client {
		info, err := o.joinRoster(ctx, s)
		if err != nil {
			return err
		}
		group.Go(func() { o.reportInfo(ctx, s, info) })
	}
	state, err := s.State(ctx, id)
	if err != nil {
		return err
	}
	if current, _ := decodeSpec(o.name, state.Spec); state.Created > o.created || current.Deleting {
		return errs.NotFound
	}
	entries := []streams.Entry{{Position: state.Head, Members: state.Members, Epoch: state.Epoch}}
	for err == nil {
		for i := range entries {
			o.install(&entries[i])
			if !o.options.Client && entries[i].Members.Index(s.Self()) < 0 {
				return errEvicted
			}
		}
		entries, err = s.Read(ctx, id, entries[len(entries)-1].Position, false)
	}
	return err
}

// joinRoster makes the session a host unless it is one, and returns its Info.
func (o *Object) joinRoster(ctx context.Context, s session.Session) ([]byte, error) {
	if err := o.await(ctx, func() bool { return !o.hung.Load() }); err != nil {
		return nil, err
	}
	info, err := o.hostInfo(ctx, s)
	if err != nil {
		return nil, err
	}
	o.mu.Lock()
	o.self = s.Self()
	o.mu.Unlock()
	join := streams.Op{Code: streams.Join, Stream: rosterOf(o.name), Member: s.Self(), Info: info}
	if _, err = client.Submit(ctx, o.sched, s, &join, nil); errs.KindOf(err) == errs.TooLarge {
		err = errs.New(errs.TooLarge, "object %q has %d hosts already; open it as a client", o.name, streams.MaxMembers)
	}
	return info, err
}

func (o *Object) hostInfo(ctx context.Context, s session.Session) ([]byte, error) {
	all := make([]streams.ID, len(o.shards))
	for i, shard := range o.shards {
		all[i] = shard.id
	}
	local, err := s.Local(ctx, all)
	if err != nil {
		return nil, err
	}
	info := hostInfo{Status: "host", Local: make([]byte, (len(all)+7)/8)}
	if len(o.typ.Updates)+len(o.typ.Signatures) > maxMethods {
		return nil, errs.New(errs.Invalid, "type %q has too many updates (%d)", o.typ.Name, len(o.typ.Updates))
	}
	methods := slices.Concat(slices.Sorted(maps.Keys(o.typ.Updates)), o.typ.Signatures, o.typ.Fields)
	for _, method := range methods[:min(len(methods), maxMethods)] {
		info.Methods = binary.LittleEndian.AppendUint32(info.Methods, uint32(method))
	}
	o.mu.Lock()
	info.Divergences = o.divergences
	info.Conflict = int64(o.conflict) / int64(time.Second)
	if o.warning != "" {
		info.Status += "; " + o.warning
	}
	o.mu.Unlock()
	for i, isLocal := range local {
		if isLocal {
			info.Local[i/8] |= 1 << (i % 8)
		}
	}
	return json.Marshal(info)
}

// reportInfo updates the host's Info after a warning, and when streams move, so that the replicas
// follow.
func (o *Object) reportInfo(ctx context.Context, s session.Session, reported []byte) {
	for o.sched.Sleep(ctx, localityInterval) == nil {
		info, err := o.hostInfo(ctx, s)
		if err != nil || bytes.Equal(info, reported) {
			continue
		}
		o.mu.Lock()
		update := streams.Op{Code: streams.Update, Stream: rosterOf(o.name), Member: s.Self(), Info: info, Epoch: o.epoch}
		o.mu.Unlock()
		if _, err := client.Submit(ctx, o.sched, s, &update, nil); err == nil {
			reported = info
		}
	}
}

// install makes a view of the roster the current one.
func (o *Object) install(e *streams.Entry) {
	old := o.view.Load()
	v := newView(e.Position, e.Members, o.spec.Shards, o.spec.Replicas)
	if old != nil && old.Time == v.Time && slices.Equal(old.Hosts, v.Hosts) {
		return
	}
	o.mu.Lock()
	o.epoch = e.Epoch
	o.mu.Unlock()
	o.view.Store(v)
	if len(v.Hosts) > 0 {
		o.hosted.Store(v)
	}
	if o.options.OnView != nil {
		o.callbacks.add(func() { o.options.OnView(v) })
	}
	o.notify()
}
