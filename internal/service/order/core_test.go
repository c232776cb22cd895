package order

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/streams"
	"dfs/tests/testenv"
)

var (
	a, b, c = streams.MemberID{Node: 1}, streams.MemberID{Node: 2}, streams.MemberID{Node: 3}
	redis   = Config{Digests: true, Saves: true}
)

// A trace records steps as text.
type trace []string

func (t *trace) Step(time int64)            { *t = append(*t, fmt.Sprint("step ", time)) }
func (t *trace) Open(conn uint64)           { *t = append(*t, "open "+name(conn)) }
func (t *trace) Data(conn uint64, p []byte) { *t = append(*t, name(conn)+" "+string(p)) }
func (t *trace) Close(conn uint64)          { *t = append(*t, "close "+name(conn)) }

func name(conn uint64) string { return fmt.Sprint(conn>>connBits, ".", conn&(1<<connBits-1)) }

// A script feeds entries to the core of member a.
type script struct {
	*Core
	t     testing.TB
	steps trace
	gap   time.Duration // between entries
	log   []streams.Entry
}

// begin returns a script in the first epoch, with a, b and c ready.
func begin(t testing.TB, cfg Config) *script {
	s := &script{t: t, gap: time.Millisecond}
	s.Core = New(cfg, &s.steps, streams.Position{Time: 1}, Header{})
	s.SetSelf(a)
	s.setView(a, b, c)
	s.want(Resumed, Message{Kind: Resume, From: b})
	return s
}

func (s *script) add(e streams.Entry) Effect {
	e.Prev, e.Position = s.at, streams.Position{Version: s.at.Version + 1, Time: s.at.Time + hlc.Timestamp(s.gap)}
	s.log = append(s.log, e)
	return s.Apply(&e)
}

func (s *script) setView(ready ...streams.MemberID) Effect {
	var e streams.Entry
	for _, m := range ready {
		e.Members = append(e.Members, streams.Member{ID: m, Ready: true})
	}
	return s.add(e)
}

func (s *script) send(m Message) Effect {
	return s.add(streams.Entry{Sender: 1, Data: streams.AppendMessage(nil, m.Append(nil))})
}

func (s *script) want(effect Effect, m Message) {
	s.t.Helper()
	if got := s.send(m); got != effect {
		s.t.Fatalf("message %+v has effect %d, want %d", m, got, effect)
	}
}

// say sends data on a connection, after opening it if open is set.
func (s *script) say(from streams.MemberID, conn uint64, open bool, data string) {
	var events []byte
	if open {
		events = AppendEvent(events, Event{Action: Open, Conn: conn})
	}
	s.want(None, Message{Kind: Input, From: from, Events: AppendEvent(events, Event{Data, conn, []byte(data)})})
}

// expect checks the events since the last call.
func (s *script) expect(want string) {
	s.t.Helper()
	got := strings.Join(slices.DeleteFunc(s.steps, func(s string) bool { return strings.HasPrefix(s, "step") }), ", ")
	if s.steps = nil; got != want {
		s.t.Fatalf("the server got %q, want %q", got, want)
	}
}

func (s *script) mark(from streams.MemberID) Message {
	m := s.NewMark()
	m.From = from
	return m
}

// OR2
func TestViewClosesConnections(t *testing.T) {
	s := begin(t, redis)
	s.say(b, 1, true, "x")
	s.say(a, 1, true, "y")
	s.say(b, 2, true, "z")
	s.expect("open 1.1, 1.1 x, open 2.1, 2.1 y, open 1.2, 1.2 z")
	if own, other := s.Output(2<<connBits|1, nil), s.Output(1<<connBits|1, nil); own != 1 || other != 0 {
		t.Errorf("output goes to connections %d and %d, want 1 and none", own, other)
	}
	s.setView(a, c)
	s.say(b, 3, true, "late")
	s.expect("close 1.1, close 1.2")
	s.setView(a, c, b)
	s.say(b, 1, false, "stale")
	s.say(b, 4, true, "new")
	s.expect("open 3.4, 3.4 new")
}

// OR2, OR3
func TestPause(t *testing.T) {
	for ending, end := range map[string]func(s *script, ref uint64) bool{
		"resume": func(s *script, ref uint64) bool { return s.send(Message{Kind: Resume, From: b, Ref: ref}) == Resumed },
		"abort":  func(s *script, ref uint64) bool { return s.send(Message{Kind: Abort, From: c, Ref: ref}) == Aborted },
		"death":  func(s *script, _ uint64) bool { return s.setView(a, c) == Aborted },
	} {
		s := begin(t, redis)
		s.say(a, 1, true, "x")
		first, second, idle := s.mark(b), s.mark(c), s.mark(c)
		idle.Idle = true
		s.want(None, idle)
		s.want(Paused, first)
		ref := s.PausedAt().Version
		s.want(None, second)
		s.say(a, 1, false, "closed")
		s.say(a, 2, true, "held")
		s.expect("open 1.1, 1.1 x, close 1.1")
		s.want(None, Message{Kind: Resume, From: c, Ref: ref})
		if s.LastOpened() != 1 || s.OwnInputs() != 1 || !end(s, ref) || s.OwnInputs() != 3 {
			t.Fatalf("%s: the pause has not ended as it should", ending)
		}
		s.expect("open 1.2, 1.2 held")
		s.want(None, Message{Kind: Resume, From: b, Ref: ref}) // OR5
		s.want(None, second)
	}
}

func TestSkip(t *testing.T) {
	s := begin(t, redis)
	s.say(a, 1, true, "x")
	s.say(a, 2, true, "y")
	s.cfg.Skip = []hlc.Timestamp{s.at.Time + hlc.Timestamp(s.gap)}
	s.say(a, 1, false, "poison")
	s.say(a, 1, false, "rest")
	s.say(a, 2, false, "z")
	s.expect("open 1.1, 1.1 x, open 1.2, 1.2 y, close 1.1, 1.2 z")
}

// OR4
func TestVotes(t *testing.T) {
	for _, test := range []struct {
		name  string
		cfg   Config
		votes string // of a, b and c; '-' is silent and '!' leaves
		want  Effect
	}{
		{"unanimous", redis, "xxx", None},
		{"in the majority", redis, "xyx", None},
		{"in the minority", redis, "xyy", Diverged},
		{"too slow to vote", redis, "-yy", Diverged},
		{"one vote of three", redis, "-y-", None},
		{"no majority", redis, "xyz", Paused},
		{"the third leaves", redis, "xy!", Paused},
		{"the third is stuck", redis, "xy-", Paused},
		{"first without snapshots", Config{}, "xyz", None},
		{"later without snapshots", Config{}, "-yz", Diverged},
	} {
		s := begin(t, test.cfg)
		s.want(Checked, Message{Kind: Check, From: c, Ref: s.round.version, Digest: true})
		s.Output(1, []byte("x"))
		own := s.Record([32]byte{'x'})
		var effects []Effect
		for i, from := range []streams.MemberID{a, b, c} {
			report := own
			report.From, report.Sum.State[0] = from, test.votes[i]
			report.Sum.Output += uint32(test.votes[i] - 'x')
			switch test.votes[i] {
			case '!':
				effects = append(effects, s.setView(a, b))
			case '-':
			default:
				effects = append(effects, s.send(report), s.send(report))
			}
		}
		effects = append(effects, s.send(Message{Kind: Check, From: b, Ref: own.Ref}), test.want)
		effects = slices.DeleteFunc(effects, func(e Effect) bool { return e == None || e == Checked })
		if test.want == None && len(effects) > 0 || test.want != None && !slices.Equal(effects, []Effect{test.want, test.want}) {
			t.Errorf("%s: effects %v, want %d once", test.name, effects, test.want)
		}
	}
}

func TestOutputAloneIsNoDivergence(t *testing.T) {
	s := begin(t, redis)
	s.want(Checked, Message{Kind: Check, From: a, Ref: s.round.version})
	report := s.Record([32]byte{})
	for i, from := range []streams.MemberID{a, b, c} {
		report.From, report.Sum.Output = from, uint32(min(i, 1))
		s.want(None, report)
	}
	if !s.OutputDiffers() {
		t.Error("the difference was not noticed")
	}
}

// run proposes what is due for a while, and counts the messages. busy is called before each.
func (s *script) run(l *Local, d time.Duration, busy func()) map[string]int {
	counts := map[string]int{}
	for end := s.at.Time + hlc.Timestamp(d); s.at.Time < end; s.steps, s.log = nil, nil {
		busy()
		l.Timer = int64(s.stepped) + int64(100*time.Millisecond)
		m, delay := s.Next(l)
		m.From, s.gap = a, delay+time.Microsecond
		counts[fmt.Sprint(m.Kind, m.Digest)]++
		if s.send(m) == Checked && s.WantsDigest() {
			l.Work = 0
		}
	}
	return counts
}

// OR6
func TestIdleServiceIsQuiet(t *testing.T) {
	l := &Local{LogLimit: math.MaxInt64, CheckInterval: 10 * time.Second}
	s := begin(t, redis)
	s.say(a, 1, true, "x")
	if _, delay := s.Next(l); delay > 100*time.Millisecond {
		t.Errorf("the first tick after input takes %v", delay)
	}
	tick, digest := fmt.Sprint(Tick, false), fmt.Sprint(Check, true)
	if n := s.run(l, time.Hour, func() {}); n[tick] < 3500 || n[tick] > 3800 || n[digest] != 1 || len(n) != 2 {
		t.Errorf("an hour with an idle client: %v", n)
	}
	s.want(None, Message{Kind: Input, From: a, Events: AppendEvent(nil, Event{Action: Close, Conn: 1})})
	if n := s.run(l, time.Hour, func() {}); n[tick] < 60 || n[tick] > 100 {
		t.Errorf("an hour without clients: %v", n)
	}
}

// OR6
func TestDigestsAreRationed(t *testing.T) {
	for work, want := range map[time.Duration]int{0: 3, 50 * time.Millisecond: 90} {
		l := &Local{LogLimit: math.MaxInt64, CheckInterval: 10 * time.Second, DigestCost: time.Second}
		s := begin(t, redis)
		n := s.run(l, time.Hour, func() {
			s.gap = time.Microsecond
			s.say(a, 1, true, "x")
			l.Work += work
		})
		if got := n[fmt.Sprint(Check, true)]; got < want*9/10 || got > want {
			t.Errorf("%v of work in each 100 ms: %d digests of 1 s in an hour, want %d", work, got, want)
		}
	}
}

func TestMarksAreRare(t *testing.T) {
	s := begin(t, redis)
	l := &Local{LogLimit: 64 << 10, CheckInterval: time.Hour, Timer: math.MaxInt64}
	untilMark := func() (kib int, delay time.Duration) {
		for ; ; kib++ {
			if m, delay := s.Next(l); m.Kind == Mark && !m.Idle {
				return kib, delay
			}
			s.say(a, 1, true, strings.Repeat("x", 1024-256-12))
		}
	}
	if kib, _ := untilMark(); kib < 64 || kib > 65 {
		t.Errorf("the first Mark is due after %d KiB, want 64", kib)
	}
	s.want(Paused, s.mark(b))
	if m, delay := s.Next(l); m.Kind != Abort || delay != saverTimeout {
		t.Errorf("in a pause the core proposes %+v after %v", m, delay)
	}
	s.setView(a)
	if _, delay := untilMark(); delay != abortDelay {
		t.Errorf("the Mark after an abort is due in %v", delay)
	}
	s.want(Paused, s.mark(a))
	s.want(Resumed, Message{Kind: Resume, From: a, Ref: s.PausedAt().Version, Size: 100 << 10})
	if kib, _ := untilMark(); kib < 400 || kib > 404 {
		t.Errorf("after a snapshot of 100 KiB the Mark is due after %d KiB, want 400", kib)
	}
}

// OR1: a core that begins at a pause takes the same steps as one that has read everything, whatever
// the members propose. No step is taken while there is no server.
func TestLateCoreAgrees(t *testing.T) {
	rng, members, compared := testenv.Rand(t), []streams.MemberID{a, b, c}, 0
	for range 300 {
		s := begin(t, redis)
		var late *Core
		var lateSteps trace
		for range 200 {
			s.gap, s.steps, lateSteps = time.Duration(1+rng.IntN(20))*time.Millisecond, nil, nil
			m := Message{Kind: Kind(max(1, rng.IntN(16)-7)), From: members[rng.IntN(3)], Ref: s.phase.Version, Digest: true}
			if m.Kind == Check || m.Kind == Report {
				m.Ref, m.Sum.State[0] = s.round.version, byte(rng.IntN(2))
			}
			m.Events = AppendEvent(nil, Event{Action(1 + rng.IntN(3)), rng.Uint64N(4), []byte("x")})
			var effect Effect
			if rng.IntN(15) == 0 {
				effect = s.setView(members[rng.IntN(2) : 2+rng.IntN(2)]...)
			} else {
				effect = s.send(m)
			}
			if s.Paused() && effect != Paused && len(s.steps) > 0 {
				t.Fatalf("steps in a pause: %q", s.steps)
			}
			switch {
			case late == nil && effect == Paused:
				h, err := DecodeHeader(s.Header().Encode())
				if err != nil {
					t.Fatal(err)
				}
				late = New(redis, &lateSteps, s.PausedAt(), h)
			case late == nil:
			case effect == Aborted && late.stepped == 0:
				late = nil // it has no server to continue with
			case late.Apply(&s.log[len(s.log)-1]) != effect || !slices.Equal(s.steps, lateSteps):
				t.Fatalf("steps %q with effect %d, but the late core took %q", s.steps, effect, lateSteps)
			default:
				compared += len(lateSteps)
			}
		}
	}
	if compared < 1000 {
		t.Errorf("only %d steps were compared", compared)
	}
}

// OR5
func FuzzMessage(f *testing.F) {
	for kind := Input; kind <= Abort; kind++ {
		f.Add((&Message{Kind: kind, From: a, Ref: 2, Events: AppendEvent(nil, Event{Data, 1, []byte("x")})}).Append(nil))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		m, err := Decode(data)
		s := begin(t, redis)
		effect := s.add(streams.Entry{Sender: 1, Data: streams.AppendMessage(nil, data)})
		s.Next(&Local{})
		if err != nil && (effect != None || len(s.steps) > 0) {
			t.Fatalf("a malformed message has effect %d and steps %q", effect, s.steps)
		}
		if again, err2 := Decode(m.Append(nil)); err == nil && (err2 != nil || fmt.Sprint(again) != fmt.Sprint(m)) {
			t.Fatalf("%+v is decoded as %+v: %v", m, again, err2)
		}
	})
}

func FuzzHeader(f *testing.F) {
	f.Add((&Header{Epoch: 3, Saver: b, Ready: []streams.MemberID{a, b}}).Encode())
	f.Fuzz(func(t *testing.T, data []byte) {
		h, err := DecodeHeader(data)
		if again, err2 := DecodeHeader(h.Encode()); err == nil && (err2 != nil || fmt.Sprint(again) != fmt.Sprint(h)) {
			t.Fatalf("%+v is decoded as %+v: %v", h, again, err2)
		}
	})
}
