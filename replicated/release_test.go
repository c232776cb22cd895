package replicated_test

import (
	"encoding/json"
	"errors"
	"io"
	"strings"
	"time"

	"dfs/replicated"
)

// Two releases of a state and an argument.
type (
	plain struct{ N int }
	noted struct {
		N    int
		Note string
	}
)

var (
	plains   = replicated.NewType[plain]("notes")
	addPlain = replicated.NewUpdate(plains, "add", func(s *plain, _ replicated.Stamp, arg plain) (plain, error) {
		s.N += arg.N
		return *s, nil
	})
	getPlain = replicated.NewQuery(plains, "get", func(s *plain, _ plain) (plain, error) { return *s, nil })

	notes    = replicated.NewType[noted]("notes")
	addNoted = replicated.NewUpdate(notes, "add", func(s *noted, _ replicated.Stamp, arg noted) (noted, error) {
		if s.N, s.Note = s.N+arg.N, s.Note+arg.Note; arg.N < 0 { // against the rules, an old update has a new effect
			s.Note = "negative"
		}
		return *s, nil
	})
	getNoted = replicated.NewQuery(notes, "get", func(s *noted, _ noted) (noted, error) { return *s, nil })
)

// save makes the next host load a snapshot. That of a volatile shard always does.
func save[T any](f *fixture, s replicated.Shard[T]) {
	if !f.volatile {
		check(s.Snapshot(f.ctx))
	}
}

// OB11: an old release can return until a new field is set. Afterwards it can only call the object.
func testRollback(f *fixture) {
	s := ok(open(f, notes, 0, replicated.Options{})).Shard(0)
	ok(addNoted.Call(f.ctx, s, noted{N: 1}))
	save(f, s)
	ok(open(f, plains, 1, replicated.Options{})).Close()
	ok(addNoted.Call(f.ctx, s, noted{Note: "kept"}))
	wantError(f.T, "from the log", errOf(open(f, plains, 1, replicated.Options{})), replicated.ErrUnknownMethod)
	save(f, s)
	wantOutdated(f, "the snapshot", errOf(open(f, plains, 1, replicated.Options{})))
	client := ok(open(f, plains, 1, replicated.Options{Client: true})).Shard(0)
	if ok(addPlain.Call(f.ctx, client, plain{1})).N != 2 || ok(getPlain.Call(f.ctx, client, plain{})).N != 2 {
		f.Error("an old client has a wrong reply")
	}
	if got := ok(getNoted.Call(f.ctx, s, noted{})); got != (noted{2, "kept"}) {
		f.Errorf("the state is %v", got)
	}
}

// A document is a Snapshotter whose Restore ignores the fields that it lacks.
type document[V any] struct{ body V }

func (d *document[V]) Snapshot(w io.Writer) error { return json.NewEncoder(w).Encode(d.body) }
func (d *document[V]) Restore(r io.Reader) error  { return json.NewDecoder(r).Decode(&d.body) }

func documents[V any](version uint32) (*replicated.Type[document[V]], *replicated.Update[document[V], V, bool]) {
	t := replicated.NewType[document[V]]("document").WithVersion(version)
	return t, replicated.NewUpdate(t, "set", func(d *document[V], _ replicated.Stamp, v V) (bool, error) {
		d.body = v
		return true, nil
	})
}

// OB11
func testSnapshotterRollback(f *fixture) {
	newer, set := documents[noted](1)
	s := ok(open(f, newer, 0, replicated.Options{})).Shard(0)
	ok(set.Call(f.ctx, s, noted{1, "kept"}))
	save(f, s)
	smaller, _ := documents[plain](1)
	wantError(f.T, "fewer fields", errOf(open(f, smaller, 1, replicated.Options{})), replicated.ErrUnknownMethod)
	earlier, _ := documents[noted](0)
	wantError(f.T, "earlier version", errOf(open(f, earlier, 1, replicated.Options{})), replicated.ErrUnknownMethod)
	onPurpose, _ := documents[plain](2)
	ok(open(f, onPurpose, 1, replicated.Options{}))
}

// OB2, OB11: a running old host gets no argument of which it would drop a part.
func testNewField(f *fixture) {
	old, s := ok(open(f, plains, 0, replicated.Options{})), ok(open(f, notes, 1, replicated.Options{})).Shard(0)
	wantError(f.T, "update", errOf(addNoted.Call(f.ctx, s, noted{Note: "a"})), replicated.ErrUnknownMethod)
	wantError(f.T, "query", errOf(getNoted.On(f.ctx, s, f.host(0), noted{Note: "a"})), replicated.ErrUnknownMethod)
	ok(addNoted.Call(f.ctx, s, noted{N: 1}))
	if got := ok(getNoted.On(f.ctx, s, f.host(0), noted{})); got != (noted{N: 1}) {
		f.Errorf("the old host has %v", got)
	}
	old.Close()
	ok(addNoted.Call(f.ctx, s, noted{Note: "a"}))
}

// OB2, OB15: a field counts as new although another struct has its name, and an old watcher sees the
// updates that set it.
func testNestedField(f *fixture) {
	type order[I any] struct {
		N     int
		Note  string
		Items []I
	}
	older, newer := replicated.NewType[int]("orders"), replicated.NewType[int]("orders")
	addOld := replicated.NewUpdate(older, "add", func(*int, replicated.Stamp, order[plain]) (int, error) {
		return 1, nil
	})
	add := replicated.NewUpdate(newer, "add", func(*int, replicated.Stamp, order[noted]) (int, error) { return 1, nil })
	old, s := ok(open(f, older, 0, replicated.Options{})), ok(open(f, newer, 1, replicated.Options{})).Shard(0)
	arg := order[noted]{Items: []noted{{7, "new"}}}
	wantError(f.T, "update", errOf(add.Call(f.ctx, s, arg)), replicated.ErrUnknownMethod)
	ok(add.Call(f.ctx, s, order[noted]{Note: "old", Items: []noted{{N: 1}}}))
	old.Close()

	seen := 0
	client := ok(open(f, older, 0, asClient)).Shard(0)
	trigger := addOld.Trigger(func(_ replicated.Delivery, o order[plain], _ int) { seen = o.Items[0].N })
	w := ok(client.Watch(f.ctx, trigger))
	unfit := replicated.NewType[int]("orders")
	addText := replicated.NewUpdate(unfit, "add", func(*int, replicated.Stamp, string) (int, error) { return 1, nil })
	blind := ok(ok(open(f, unfit, 2, asClient)).Shard(0).Watch(f.ctx, addText.Trigger(nil)))
	ok(add.Call(f.ctx, s, arg))
	if check(w.Next(f.ctx)); seen != 7 {
		f.Error("the watcher has skipped the update")
	}
	wantError(f.T, "a watcher that cannot decode", blind.Next(f.ctx), replicated.ErrGone)
}

// OB10: a new release that gives an old update a new effect does not displace a majority of old hosts.
func testNewerMinority(f *fixture) {
	options := replicated.Options{CheckInterval: 20 * time.Millisecond}
	old := []*replicated.Object[plain]{ok(open(f, plains, 1, options)), ok(open(f, plains, 2, options))}
	s := ok(open(f, notes, 0, options)).Shard(0)
	ok(addNoted.Call(f.ctx, s, noted{N: -1}))
	eventually(f.ctx, f.T, "the new host is rebuilt", func() bool {
		got, _ := getNoted.On(f.ctx, s, f.host(0), noted{})
		return got == noted{N: -1}
	})
	check(errors.Join(old[0].Err(), old[1].Err()))
}

// tagged is a release of plain with a map that Init makes.
type tagged struct {
	N    int
	Tags map[string]string
}

func (t *tagged) Init() { t.Tags = map[string]string{} }

// A new Init does not run beside old hosts, so these continue, and can return.
func testNewInit(f *fixture) {
	newer := replicated.NewType[tagged]("notes")
	replicated.NewUpdate(newer, "add", func(s *tagged, _ replicated.Stamp, arg plain) (plain, error) {
		s.N += arg.N
		return plain{s.N}, nil
	})
	get := replicated.NewQuery(newer, "get", func(s *tagged, _ plain) (tagged, error) { return *s, nil })
	old := ok(open(f, plains, 0, replicated.Options{}))
	ok(addPlain.Call(f.ctx, old.Shard(0), plain{1}))
	s := ok(open(f, newer, 1, replicated.Options{})).Shard(0)
	if got := ok(get.Call(f.ctx, s, plain{})); got.N != 1 || got.Tags != nil {
		f.Fatalf("the new host has %#v", got)
	}
	save(f, s)
	ok(open(f, plains, 2, replicated.Options{}))
	check(old.Err())
}

func payments[A any]() (*replicated.Type[int], *replicated.Update[int, A, bool]) {
	t := replicated.NewType[int]("payments")
	return t, replicated.NewUpdate(t, "pay", func(*int, replicated.Stamp, A) (bool, error) { return true, nil })
}

// OB2: no host gets or skips an argument that its type cannot hold.
func testWiderArgument(f *fixture) {
	type payment[N any] struct{ Cents N }
	narrow, payNarrow := payments[payment[int32]]()
	wide, pay := payments[payment[int64]]()
	old, s := ok(open(f, narrow, 0, replicated.Options{})), ok(open(f, wide, 1, replicated.Options{})).Shard(0)
	ok(payNarrow.Call(f.ctx, old.Shard(0), payment[int32]{1}))
	wantError(f.T, "wider", errOf(pay.Call(f.ctx, s, payment[int64]{3e9})), replicated.ErrUnknownMethod)
	raw, payRaw := payments[[]byte]()
	client := ok(open(f, raw, 2, asClient))
	wantError(f.T, "bytes", errOf(payRaw.Call(f.ctx, client.Shard(0), nil)), replicated.ErrUnknownMethod)
	client.Close()
	text, payText := payments[string]()
	other := ok(open(f, text, 2, asClient)).Shard(0)
	wantError(f.T, "text", errOf(payText.Call(f.ctx, other, "a")), replicated.ErrUnknownMethod)
	old.Close()
	if ok(pay.Call(f.ctx, s, payment[int64]{3e9})); !f.volatile {
		wantError(f.T, "rollback", errOf(open(f, narrow, 0, replicated.Options{})), replicated.ErrUnknownMethod)
	}
}

// A marshaled value encodes itself, and ignores the fields that it lacks.
type marshaled[V any] struct{ body V }

func (m *marshaled[V]) MarshalBinary() ([]byte, error) { return json.Marshal(m.body) }
func (m *marshaled[V]) UnmarshalBinary(b []byte) error { return json.Unmarshal(b, &m.body) }

// OB11: the state, or a part of it, encodes itself.
func testMarshalerRollback(f *fixture) {
	refuseRollback[marshaled[plain]](f, marshaled[noted]{noted{1, "kept"}})
	f.name += "-part"
	refuseRollback[[]marshaled[plain]](f, []marshaled[noted]{{noted{1, "kept"}}})
}

func refuseRollback[Old, New any](f *fixture, state New) {
	t := replicated.NewType[New]("t")
	set := replicated.NewUpdate(t, "set", func(s *New, _ replicated.Stamp, _ bool) (bool, error) {
		*s = state
		return true, nil
	})
	s := ok(open(f, t, 0, replicated.Options{})).Shard(0)
	ok(set.Call(f.ctx, s, true))
	save(f, s)
	ok(open(f, t, 1, replicated.Options{}))
	wantOutdated(f, "a rollback", errOf(open(f, replicated.NewType[Old]("t"), 2, replicated.Options{})))
}

// OB2, OB11: no host drops a field within an argument that encodes itself.
func testOpaqueArgument(f *fixture) {
	before, after, name := marshaled[plain]{plain{1}}, marshaled[noted]{noted{1, "kept"}}, f.name
	refuseArgument(f, before, after)

	type order[V any] struct{ Items map[string][]*V }
	f.name = name + "-part"
	refuseArgument(f,
		order[marshaled[plain]]{map[string][]*marshaled[plain]{"": {&before}}},
		order[marshaled[noted]]{map[string][]*marshaled[noted]{"": {nil, &after}}})

	f.name = name + "-key"
	refuseArgument(f, map[marshaled[plain]]int{before: 1}, map[marshaled[noted]]int{after: 1})

	f.name = name + "-deep"
	refuseArgument(f,
		marshaled[order[plain]]{order[plain]{map[string][]*plain{"": {&before.body}}}},
		marshaled[order[noted]]{order[noted]{map[string][]*noted{"": {&after.body}}}})
}

// wantOutdated expects an error that names the field Note.
func wantOutdated(f *fixture, what string, err error) {
	f.Helper()
	if !errors.Is(err, replicated.ErrUnknownMethod) || !strings.Contains(err.Error(), "Note") {
		f.Errorf("%s of %s: %v", what, f.name, err)
	}
}

// refuseArgument upgrades an object from the argument type Old to New, and tries to return.
func refuseArgument[Old, New any](f *fixture, before Old, after New) {
	older, payOld := payments[Old]()
	newer, pay := payments[New]()
	replicated.NewQuery(older, "quote", func(*int, Old) (bool, error) { return true, nil })
	quote := replicated.NewQuery(newer, "quote", func(*int, New) (bool, error) { return true, nil })
	old, s := ok(open(f, older, 0, replicated.Options{})), ok(open(f, newer, 1, replicated.Options{})).Shard(0)
	wantOutdated(f, "an update", errOf(pay.Send(f.ctx, s, after)))
	wantOutdated(f, "a query", errOf(quote.On(f.ctx, s, f.host(0), after)))
	ok(pay.Call(f.ctx, s, *new(New)))
	for _, r := range ok(ok(payOld.Send(f.ctx, old.Shard(0), before)).Replies(f.ctx)) {
		check(r.Err)
	}
	old.Close()
	ok(open(f, older, 0, replicated.Options{})).Close()

	seen, client := false, ok(open(f, older, 2, asClient)).Shard(0)
	w := ok(client.Watch(f.ctx, payOld.Trigger(func(replicated.Delivery, Old, bool) { seen = true })))
	ok(pay.Call(f.ctx, s, after))
	if check(w.Next(f.ctx)); !seen {
		f.Error("an old watcher has skipped the update")
	}
	ok(payOld.Call(f.ctx, client, before))
	if !f.volatile {
		wantOutdated(f, "a rollback", errOf(open(f, older, 0, replicated.Options{})))
	}
	save(f, s)
	ok(open(f, older, 0, replicated.Options{})) // it replays nothing, and the state has no new field
}

// A higher version lets a release replay arguments with a field that it has renamed or removed.
func testRenamedOpaqueField(f *fixture) {
	first, pay := payments[marshaled[noted]]()
	o := ok(open(f, first, 0, replicated.Options{}))
	ok(pay.Call(f.ctx, o.Shard(0), marshaled[noted]{noted{N: 1}}))
	o.Close()

	type renamed struct{ N, Remark int }
	second, payRenamed := payments[marshaled[renamed]]()
	wantOutdated(f, "the same version", errOf(open(f, second, 0, replicated.Options{})))
	s := ok(open(f, second.WithVersion(1), 0, replicated.Options{})).Shard(0)
	ok(payRenamed.Call(f.ctx, s, marshaled[renamed]{renamed{Remark: 1}}))
	wantError(f.T, "a rollback", errOf(open(f, first, 1, replicated.Options{})), replicated.ErrUnknownMethod)
	same, _ := payments[marshaled[plain]]()
	err := errOf(open(f, same.WithVersion(1), 1, replicated.Options{}))
	wantError(f.T, "a rollback within the version", err, replicated.ErrUnknownMethod)
}

// A oneWay value cannot be decoded.
type oneWay struct{ N int }

func (*oneWay) MarshalBinary() ([]byte, error) { return nil, nil }
func (*oneWay) UnmarshalBinary([]byte) error   { return errors.New("unreadable") }

// OB8: what cannot be decoded becomes no update, snapshot or export.
func testUndecodable(f *fixture) {
	t := replicated.NewType[[]oneWay]("t")
	add := replicated.NewUpdate(t, "add", func(s *[]oneWay, _ replicated.Stamp, _ oneWay) (bool, error) {
		*s = append(*s, oneWay{1})
		return true, nil
	})
	o := ok(open(f, t, 0, replicated.Options{}))
	wantError(f.T, "argument", errOf(add.Call(f.ctx, o.Shard(0), oneWay{1})), replicated.ErrInvalid)
	ok(add.Call(f.ctx, o.Shard(0), oneWay{}))
	wantError(f.T, "snapshot", o.Shard(0).Snapshot(f.ctx), replicated.ErrInvalid)
	wantError(f.T, "export", errOf(o.Export(f.ctx, io.Discard)), replicated.ErrInvalid)
	o.Close()
	ok(open(f, t, 0, replicated.Options{}))
}

// A time arrives with its offset, and without the rules of any machine's zone.
func testZones(f *fixture) {
	type times = []time.Time
	t := replicated.NewType[times]("times")
	add := replicated.NewUpdate(t, "add", func(all *times, _ replicated.Stamp, at time.Time) (times, error) {
		if at.Location() == time.Local {
			panic("the argument is in the host's zone")
		}
		*all = append(*all, at)
		return *all, nil
	})
	s := ok(open(f, t, 0, replicated.Options{})).Shard(0)
	sent := times{time.Now(), time.Now().In(time.FixedZone("", 3600))}
	ok(add.Call(f.ctx, s, sent[0]))
	save(f, s)
	ok(open(f, t, 1, replicated.Options{}))
	for _, r := range ok(ok(add.Send(f.ctx, s, sent[1])).Replies(f.ctx)) {
		for i, at := range ok(r.Reply, r.Err) {
			if at.Format(time.RFC3339Nano) != sent[i].Format(time.RFC3339Nano) {
				f.Errorf("host %v has %v for %v", r.Host, at, sent[i])
			}
		}
	}
}
