package object

import (
	"context"
	"encoding/binary"
	"math"
	"slices"
	"time"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/internal/streams/session"
)

// watchPoll is how long a replica waits for an entry before it tells a watcher that there is none. It
// is well below callTimeout, so the watcher can tell an idle shard from a replica that hangs.
const watchPoll = time.Second

// A Watcher follows some of the updates of a shard (OB15). It asks any replica for those after its
// position, so replicas keep nothing for it. It is not safe for concurrent use.
type Watcher struct {
	shard   *Shard
	methods []Method
	epoch   uint64           // of the shard, if it is volatile
	at      streams.Position // of the last entry whose updates are in pending or were returned
	pending []Delivery
}

// Watch returns a watcher of the updates with these methods that are delivered from now on.
func (s *Shard) Watch(ctx context.Context, methods []Method) (*Watcher, error) {
	ctx, release := s.object.bound(ctx)
	w := &Watcher{shard: s, methods: methods}
	return w, release(w.skipToHead(ctx))
}

func (w *Watcher) skipToHead(ctx context.Context) error {
	o := w.shard.object
	state, err := o.node.client.State(ctx, w.shard.id)
	if err != nil {
		return err
	} else if state.Created > o.created {
		return errs.New(errs.NotFound, "object %q was deleted", o.name)
	}
	w.at = state.Head
	w.epoch = state.Epoch
	return nil
}

// Next waits for the next update that has returned without an error. It fails with errs.Stale if some
// may be missing, and then continues with those that are delivered after the failure. After any other
// error it continues where it was.
func (w *Watcher) Next(ctx context.Context) (Delivery, error) {
	if len(w.pending) == 0 {
		ctx, release := w.shard.object.bound(ctx)
		if err := release(w.fill(ctx)); err != nil {
			return Delivery{}, err
		}
	}
	d := w.pending[0]
	w.pending[0] = Delivery{}
	w.pending = w.pending[1:]
	return d, nil
}

func (w *Watcher) fill(ctx context.Context) error {
	for len(w.pending) == 0 {
		q := request{verb: verbWatch, at: w.at, arg: appendFilter(nil, w.epoch, w.methods)}
		response, err := w.shard.ask(ctx, &q, callTimeout)
		if errs.KindOf(err) == errs.Stale {
			if err := w.skipToHead(ctx); err != nil {
				return err
			}
			return errs.New(errs.Stale, "updates of shard %d after version %d were missed or undone: %v",
				w.shard.index, q.at.Version, err)
		} else if err != nil {
			return err
		}
		at, deliveries, err := decodeDeliveries(response, w.shard.index)
		if err != nil {
			return err
		}
		w.at = at
		w.pending = deliveries
	}
	return nil
}

// serveWatch returns the position of an entry at or after q.at, and the updates up to there that the
// watcher wants. It takes their arguments from the stream and their replies from the cache.
func (r *replica) serveWatch(ctx context.Context, s session.Session, q *request) ([]byte, error) {
	epoch, methods, err := decodeFilter(q.arg)
	if err != nil {
		return nil, err
	}
	poll, cancel := r.sched.WithTimeout(ctx, watchPoll)
	defer cancel()
	entries, err := s.Read(poll, r.shard.id, q.at, true)
	if err != nil && (errs.KindOf(err) != errs.Interrupted || ctx.Err() != nil) {
		return nil, err
	}
	at := q.at
	deliveries := []byte(nil)
	for i := 0; i < len(entries) && len(deliveries) < client.SectionBytes; i++ {
		e := &entries[i]
		if e.IsView() && e.Epoch != epoch {
			err = errs.New(errs.Stale, "the shard has started empty")
		} else {
			deliveries, err = r.appendDeliveries(ctx, s, deliveries, e, methods)
		}
		if err != nil && i == 0 {
			return nil, err
		} else if err != nil {
			break // the next request begins here
		}
		at = e.Position
	}
	return append(streams.AppendPosition(nil, at), deliveries...), nil
}

// appendDeliveries appends the updates of an entry that have one of methods and have succeeded. It
// appends nothing if it fails.
func (r *replica) appendDeliveries(
	ctx context.Context, s session.Session, b []byte, e *streams.Entry, methods []Method,
) ([]byte, error) {
	var replies []Reply
	for version, message := range e.Messages() {
		if method, _, ok := splitMessage(message); !ok || !slices.Contains(methods, method) {
			continue
		}
		if replies == nil {
			encoded, err := r.serveReplies(ctx, s, &request{at: e.Position, own: true})
			if err == nil {
				replies, err = decodeReplies(encoded, int(e.Version-e.Prev.Version))
			}
			if err != nil {
				return b, err
			}
		}
		if reply := replies[version-e.Prev.Version-1]; reply.Status == Returned {
			b = streams.AppendPosition(b, streams.Position{Version: version, Time: e.Time})
			b = codec.AppendBytes(codec.AppendBytes(b, message), reply.Data)
		}
	}
	return b, nil
}

// decodeDeliveries parses the response of serveWatch, which the deliveries then alias.
func decodeDeliveries(b []byte, shard int) (at streams.Position, all []Delivery, _ error) {
	d := codec.NewDecoder(b)
	for at = streams.ReadPosition(&d); d.Len() > 0; {
		p := streams.ReadPosition(&d)
		method, arg, ok := splitMessage(d.Bytes(streams.MaxData))
		d.Require(ok)
		all = append(all, Delivery{
			Stamp: Stamp{shard, p.Version, p.Time}, Method: method, Arg: arg, Reply: Reply{Data: d.Bytes(math.MaxInt)},
		})
	}
	if !d.Done() {
		return streams.Position{}, nil, errs.New(errs.Corrupt, "malformed list of updates")
	}
	return at, all, nil
}

func appendFilter(b []byte, epoch uint64, methods []Method) []byte {
	b = codec.AppendUvarints(b, epoch, uint64(len(methods)))
	for _, method := range methods {
		b = binary.AppendUvarint(b, uint64(method))
	}
	return b
}

func decodeFilter(b []byte) (epoch uint64, methods []Method, _ error) {
	d := codec.NewDecoder(b)
	epoch = d.Uvarint()
	methods = codec.List(d.Count(streams.MaxInfo), func() Method { return Method(d.Uint32()) })
	if !d.Done() { // OB6
		return 0, nil, errs.New(errs.Invalid, "malformed request to watch an object")
	}
	return epoch, methods, nil
}
