package groups

import (
	"context"
	"math/rand/v2"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/object"
)

// A handle is an object that an instance has opened. Its callers use it at random, and record what
// they see.
type handle struct {
	*instance
	spec     *objectSpec
	object   *object.Object
	closed   moment // when the program was told to close it
	finished int    // the last phase whose work is done

	sent      []*update // in the order of the calls of Send
	views     []*object.View
	triggers  []object.Delivery
	triggered bool // it has asked for triggers
}

// use keeps an object open and busy, and takes part in the later phases.
func (in *instance) use(i int) {
	s := in.w.s
	for {
		h := in.open(&in.w.objects[i])
		in.handles[i] = h
		callers := tasks.Group{Scheduler: in.scheduler()}
		for range 1 + s.rng.IntN(2) {
			callers.Go(h.newCaller().run)
		}
		if in.await(func() bool { return h.closed != 0 || s.phase != working }); h.closed == 0 {
			callers.Wait()
			h.newCaller().finish()
			return
		}
		in.note("closes %s", h.spec.name)
		h.object.Close()
		callers.Wait()
		in.sleep(s.delay(s.think))
	}
}

func (in *instance) open(spec *objectSpec) *handle {
	w := in.w
	h := &handle{instance: in, spec: spec, triggered: !in.client && w.s.rng.IntN(2) == 0}
	w.handles = append(w.handles, h)
	options := spec.Options
	options.Client, options.OnView = in.client, func(v *object.View) { h.views = append(h.views, v) }
	if h.triggered {
		options.OnDelivery = func(d object.Delivery) { h.triggers = append(h.triggers, d) }
	}
	for {
		var err error
		h.object, err = in.objects.Open(context.Background(), w.objectType(spec.name), spec.name, options)
		if err == nil {
			in.note("has opened %s", spec.name)
			return h
		} else if errs.KindOf(err) != errs.NotFound || !in.client {
			fail("GS17: program %d cannot open %s: %v", in.number, spec.name, err)
		}
		in.sleep(50 * time.Millisecond)
	}
}

// A caller is one task that uses a handle.
type caller struct {
	*handle
	rng   *rand.Rand
	shard int // the one in use
}

func (h *handle) newCaller() *caller {
	return &caller{handle: h, rng: rand.New(rand.NewPCG(h.c.rng.Uint64(), 0))}
}

func (c *caller) run() {
	for s := c.w.s; ; c.act() {
		if s.pauseBetweenCalls(c.process, c.rng); s.phase != working || c.closed != 0 {
			return
		}
	}
}

func (c *caller) nextShard() *object.Shard {
	if c.rng.IntN(2) == 0 {
		c.shard = c.rng.IntN(c.spec.Shards)
	}
	return c.object.Shards()[c.shard]
}

// ok reports whether a call has succeeded. It fails the run unless the error is of an allowed kind,
// or the object was closed.
func (c *caller) ok(err error, what string, allowed ...errs.Kind) bool {
	if c.dead {
		panic(killed{}) // the object has recovered from the first panic, as if it came from a handler
	}
	for _, kind := range allowed {
		if errs.KindOf(err) == kind {
			return false
		}
	}
	if err != nil && c.closed == 0 {
		fail("GS17: %s of program %d on %s failed: %v", what, c.number, c.spec.name, err)
	}
	return err == nil
}

func (c *caller) act() {
	ctx := context.Background()
	switch n := c.rng.IntN(20); {
	case n < 1:
		c.watch(c.nextShard())
	case n < 9:
		c.write()
	case n < 13:
		c.query(c.nextShard(), object.Query{})
	case n < 15:
		c.queryMembers(c.nextShard())
	case n < 17:
		c.cut()
	case n < 19:
		version := c.anyPlace().Version + c.rng.Uint64N(2)
		c.query(c.nextShard(), object.Query{Version: &version})
	case c.spec.Volatile:
	case c.rng.IntN(2) == 0:
		c.ok(c.nextShard().Snapshot(ctx), "Snapshot")
	default:
		c.ok(c.nextShard().Trim(ctx, c.anyPlace().Time), "Trim")
	}
}

// anyPlace returns that of an execution, which is usually a recent one.
func (c *caller) anyPlace() place {
	all := c.w.executions
	return all[len(all)-1-c.rng.IntN(min(len(all), pick(c.rng, 4, 100)))].at
}

// write sends some updates without waiting, and then waits for all of them.
func (c *caller) write() {
	var pending []func()
	for range pick(c.rng, 1, 1, 2, 4, 8) {
		pending = append(pending, c.send(c.nextShard()))
		if c.rng.IntN(3) == 0 {
			c.sleep(c.c.delay(c.c.link))
		}
	}
	for _, wait := range pending {
		wait()
	}
}

// send sends an update, and returns a function that waits for its results.
func (c *caller) send(shard *object.Shard) (wait func()) {
	w := c.w
	u := &update{
		id: len(w.updates), handle: c.handle, stream: streamOf(c.spec.name, shard.Index()), station: c.station(),
		panics: w.panicky && c.rng.IntN(8) == 0,
	}
	w.updates = append(w.updates, u)
	if u.station != nil {
		u.causes, u.floor = len(u.station.seen), u.station.mount.latest()
	}
	arg := append(tag(u.id), make([]byte, pick(c.rng, 0, 0, 100, 2000))...)
	f, err := shard.Send(context.Background(), methodUpdate, arg)
	if !c.ok(err, "Send") {
		return func() {}
	}
	c.note("sends update %d to %v", u.id, u.stream)
	c.sent = append(c.sent, u)
	return func() { c.collect(u, f) }
}

func (c *caller) collect(u *update, f object.Future) {
	ctx := context.Background()
	stamp, err := f.Delivered(ctx)
	if !c.ok(err, "Delivered") {
		return
	}
	u.at, u.delivered = placeOf(c.spec.name, stamp), c.w.s.tick()
	u.sameNode = c.observe(u.station, u.at)
	c.note("learns that update %d is %v", u.id, u.at)
	if c.rng.IntN(4) > 0 {
		reply, err := f.Reply(ctx)
		u.noReply = errs.KindOf(err) == errs.Stale
		if c.ok(err, "Reply", errs.Stale) {
			u.replies = append(u.replies, reply)
		}
	}
	if c.rng.IntN(8) == 0 {
		all, err := f.Replies(ctx)
		for i := 0; c.ok(err, "Replies") && i < len(all); i++ {
			if c.ok(all[i].Err, "a member's reply", errs.Stale, errs.Moved) {
				u.replies = append(u.replies, all[i].Reply)
			}
		}
	}
	if !c.spec.Volatile && (c.rng.IntN(4) == 0 || c.w.s.phase != working) {
		err := f.Durable(ctx)
		u.durable, u.lost = c.ok(err, "Durable", errs.Stale), errs.KindOf(err) == errs.Stale
		c.note("has waited for update %d to be durable: %v", u.id, err)
		if s := c.w.s; u.durable && s.aimed && c.rng.IntN(8) == 0 { // before a background sync makes it true
			s.after(0, s.cutGroupPower)
		}
	}
}

// watch follows a shard for a while, with pauses. Each notification must be of the execution that follows
// the one before it, unless the watcher has reported a gap between them (GS16).
func (c *caller) watch(shard *object.Shard) {
	w, err := shard.Watch(context.Background(), []object.Method{methodUpdate})
	if !c.ok(err, "Watch") {
		return
	}
	var last *execution
	for range pick(c.rng, 2, 8, 32) {
		if c.rng.IntN(2) == 0 {
			c.send(shard)()
		}
		ctx, cancel := c.scheduler().WithTimeout(context.Background(), c.c.delay(c.w.s.think))
		d, err := w.Next(ctx)
		cancel()
		if c.ok(err, "Next", errs.Stale, errs.Interrupted) {
			e := c.w.executed[placeOf(c.spec.name, d.Stamp)]
			if e == nil || e.update != c.w.update(d.Arg) || !isReply(d.Reply, e) || last != nil && e.prev != last {
				fail("GS16: a watcher of program %d sees %v with the reply %+v after %v", c.number, e, d.Reply, last)
			}
			last = e
		} else if errs.KindOf(err) == errs.Stale {
			last = nil
		}
		if c.closed != 0 || c.w.s.phase != working {
			return
		}
	}
}

// observe records what a call has returned, if the station at which it began is still running.
func (c *caller) observe(st *station, at place) bool {
	if st == nil || st.dead {
		return false
	}
	st.seen = append(st.seen, observation{at, c.w.s.tick()})
	return true
}

func (c *caller) query(shard *object.Shard, request object.Query) {
	request.Method = methodQuery
	q, st := &query{Query: request, stream: streamOf(c.spec.name, shard.Index()), began: c.w.s.tick()}, c.station()
	c.note("begins %v", q)
	reply, err := shard.Query(context.Background(), request)
	var allowed []errs.Kind
	switch {
	case request.Member != nil:
		allowed = []errs.Kind{errs.Moved}
	case request.Time != nil:
		allowed = []errs.Kind{errs.Stale, errs.BeforeBeginning}
		if c.c.adjusted { // the node's clock may have been set back, or the program's forward
			allowed = append(allowed, errs.Future)
		}
	case request.Version != nil:
		allowed = []errs.Kind{errs.Stale, errs.Future}
	}
	q.kind = errs.KindOf(err)
	q.ended = c.w.s.tick()
	if c.ok(err, "Query", allowed...) {
		q.result = c.w.execution(reply.Data)
		if q.result.update != nil {
			c.observe(st, q.result.at)
		}
	}
	if c.note("ends %v: %v, %v", q, q.result, err); err == nil || c.closed == 0 {
		c.w.queries = append(c.w.queries, q)
	}
}

func (c *caller) queryMembers(shard *object.Shard) {
	members, err := shard.Members(context.Background())
	c.ok(err, "Members")
	for _, member := range members {
		c.query(shard, object.Query{Member: &member})
	}
}

// cut queries all shards at one time.
func (c *caller) cut() {
	at := c.system()
	if c.rng.IntN(2) == 0 {
		at = min(at, max(epoch, c.anyPlace().Time-hlc.Timestamp(c.rng.IntN(2))))
	}
	for _, shard := range c.object.Shards() {
		c.query(shard, object.Query{Time: &at})
	}
}

// finish updates every shard after the faults, and then reads the final state from every member.
func (c *caller) finish() {
	for _, shard := range c.object.Shards() {
		c.send(shard)()
	}
	c.finished = settling
	c.await(func() bool { return c.w.s.phase == verifying })
	for _, shard := range c.object.Shards() {
		c.query(shard, object.Query{})
		c.queryMembers(shard)
	}
	c.cut()
	c.finished = verifying
}

func (h *handle) roster() streams.ID { return streams.ID{Name: h.spec.name} }

// latest returns the latest timestamp of the operations that a mount has finished.
func (m *mount) latest() (at hlc.Timestamp) {
	for _, o := range m.operations {
		if o.result != nil && o.result.kind == errs.OK {
			at = max(at, o.result.at)
		}
	}
	return at
}
