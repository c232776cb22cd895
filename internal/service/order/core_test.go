package order

import (
	"bytes"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/streams"
	"dfs/tests/testenv"
)

var (
	a, b, c = streams.MemberID{Node: 1}, streams.MemberID{Node: 2}, streams.MemberID{Node: 3}
	redis   = Config{Saves: true}
)

// A trace records steps as text.
type trace []string

func (t *trace) Step(time int64, calls int) { *t = append(*t, fmt.Sprint("step ", time, calls)) }
func (t *trace) Credit(conn, n uint64)      { *t = append(*t, fmt.Sprint("credit ", name(conn), " ", n)) }
func (t *trace) Interrupt(int64)            { *t = append(*t, "interrupt") }
func (t *trace) Reset(conn uint64)          { *t = append(*t, "reset "+name(conn)) }
func (t *trace) Open(conn, _ uint64)        { *t = append(*t, "open "+name(conn)) }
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
	s.want(None, Message{Kind: Input, From: from, Events: AppendEvent(events, Event{Action: Data, Conn: conn, Data: []byte(data)})})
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
	s.expect("reset 1.1, reset 1.2")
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
		first, second := s.mark(b), s.mark(c)
		s.want(Paused, first)
		ref := s.PausedAt().Version
		s.want(None, second)
		s.say(a, 1, false, "closed")
		s.say(a, 2, true, "held")
		s.expect("open 1.1, 1.1 x, reset 1.1")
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
	s.expect("open 1.1, 1.1 x, open 1.2, 1.2 y, interrupt, reset 1.1, 1.2 z")
}

// OR4, OR7. This copy's own digest is complete before the others' reports, or after them.
func TestVotes(t *testing.T) {
	for _, test := range []struct {
		name     string
		cfg      Config
		votes    string // of a, b and c; '-' is silent and '!' leaves
		diverged bool
		kept     ids.NodeID // in a conflict
	}{
		{"unanimous", redis, "xxx", false, 0},
		{"in the majority", redis, "xyx", false, 0},
		{"in the minority", redis, "xyy", true, 0},
		{"too slow to vote", redis, "-yy", true, 0},
		{"the others are silent", redis, "x--", false, 0},
		{"no majority", redis, "xyz", false, 1},
		{"the third leaves", redis, "xy!", false, 1},
		{"the third is stuck", redis, "xy-", false, 1},
		{"later without a majority", redis, "-yz", true, 2},
		{"first without snapshots", Config{}, "xyz", false, 1},
		{"later without snapshots", Config{}, "-yz", true, 2},
	} {
		for _, late := range []bool{false, test.votes[0] == '-'} {
			s := begin(t, test.cfg)
			s.want(Checked, Message{Kind: Check, From: c, Ref: s.round.version, Digest: true})
			s.Output(1, []byte("x"))
			own := s.NewReport()
			own.Sum.State[0] = 'x'
			var effects []Effect
			if !late {
				effects = append(effects, s.Record(&own))
			}
			if s.Passed(own.Ref) {
				t.Errorf("%s: passed before any report", test.name)
			}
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
			effects = append(effects, s.send(Message{Kind: Check, From: b, Ref: own.Ref}))
			if late {
				effects = append(effects, s.Record(&own))
			}
			effects = slices.DeleteFunc(effects, func(e Effect) bool { return e != Diverged })
			if len(effects) > 1 || len(effects) == 1 != test.diverged || s.Passed(own.Ref) == test.diverged {
				t.Errorf("%s: diverged %d times, passed: %v", test.name, len(effects), s.Passed(own.Ref))
			}
			if got := s.Header().Conflict; got.Kept != test.kept || (got.Time != 0) != (test.kept != 0) {
				t.Errorf("%s: the conflict is %+v", test.name, got)
			}
			next, _ := s.Next(&Local{LogLimit: 1 << 30, CheckInterval: time.Hour, Timer: math.MaxInt64})
			if next.Checkpoint != (test.kept != 0 && test.cfg.Saves) {
				t.Errorf("%s: the core proposes %+v", test.name, next)
			}
		}
	}
}

func TestOutputAloneIsNoDivergence(t *testing.T) {
	s := begin(t, redis)
	s.want(Checked, Message{Kind: Check, From: a, Ref: s.round.version})
	report := s.NewReport()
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
		l.Timer = int64(s.header.stepped) + int64(100*time.Millisecond)
		m, delay := s.Next(l)
		m.From, s.gap = a, delay+time.Microsecond
		counts[fmt.Sprint(m.Kind, m.Digest)]++
		if s.send(m) == Checked && s.WantsDigest() {
			l.Work, s.round.waiting = 0, nil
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
	s.want(None, Message{Kind: Input, From: a, Events: AppendEvent(nil, Event{Action: Reset, Conn: 1})})
	if n := s.run(l, time.Hour, func() {}); n[tick] < 60 || n[tick] > 100 {
		t.Errorf("an hour without clients: %v", n)
	}
}

// OR6
func TestDigestsAreRationed(t *testing.T) {
	for work, want := range map[time.Duration]int{0: 3, 50 * time.Millisecond: 90} {
		l := &Local{LogLimit: math.MaxInt64, CheckInterval: 10 * time.Second, DigestCost: time.Second + cheapDigest}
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

// OR2: a log of any size leads to checkpoints, and only an operator to a Mark.
func TestCheckpointsAreRare(t *testing.T) {
	s := begin(t, redis)
	l := &Local{LogLimit: 64 << 10, CheckInterval: time.Hour, Timer: math.MaxInt64}
	expectAfter := func(want int) {
		t.Helper()
		for kib := 0; ; kib++ {
			if m, _ := s.Next(l); m.Kind == Mark || kib > want+want/50 || m.Checkpoint && kib < want-1 {
				t.Fatalf("after %d KiB the core proposes %+v, want a checkpoint after %d", kib, m, want)
			} else if m.From = a; m.Checkpoint {
				if s.want(Checked, m); !s.WantsCheckpoint() || !s.WantsDigest() {
					t.Fatal("the sender takes no checkpoint")
				}
				return
			}
			s.say(a, 1, true, strings.Repeat("x", 1024-256-12))
		}
	}
	expectAfter(64)
	expectAfter(64)
	expectAfter(128) // two attempts have not ended
	s.want(Replaced, Message{Kind: Stored, From: a, At: s.Position(), Size: 100 << 10})
	expectAfter(400)
	s.want(Replaced, Message{Kind: Stored, From: a, At: s.Position()})
	s.want(None, Message{Kind: Stored, From: b, At: s.LastCheckpoint()})
	l.Reluctance = 2
	expectAfter(80)
	s.want(Checked, Message{Kind: Check, From: a, Ref: s.round.version, Digest: true, Cost: time.Millisecond})
	expectAfter(80 - 31) // a replay repeats the digest

	s.want(None, Message{Kind: Request, From: streams.MemberID{Node: 9}, Restart: true})
	if m, delay := s.Next(l); m.Kind != Mark || delay != 0 {
		t.Errorf("after a request the core proposes %+v after %v", m, delay)
	}
	s.want(Paused, s.mark(b))
	if m, delay := s.Next(l); m.Kind != Abort || delay != saverTimeout {
		t.Errorf("in a pause the core proposes %+v after %v", m, delay)
	}
	s.setView(a)
	if m, _ := s.Next(l); m.Kind == Mark {
		t.Error("an aborted restart is repeated, which would close the clients again")
	}
}

func TestComputingServerGetsTicks(t *testing.T) {
	s := begin(t, redis)
	for cost, want := range map[float64]int{2: MaxCalls, 100: 100_000, 1e6: defaultCalls} {
		l := &Local{LogLimit: 1 << 30, CheckInterval: time.Hour, CallCost: cost}
		m, delay := s.Next(l)
		for turn := 0; delay > 0 && turn < 2; turn++ {
			s.want(None, Message{Kind: Tick, From: b})
			m, delay = s.Next(l)
		}
		m.From, s.steps = a, nil
		if s.want(None, m); delay != 0 || len(s.steps) != 1 || !strings.HasSuffix(s.steps[0], fmt.Sprint(" ", want)) {
			t.Errorf("at %v ns a call: steps %q after %v, want %d calls", cost, s.steps, delay, want)
		}
		if _, delay := s.Next(l); delay == 0 {
			t.Error("one copy sends all ticks, and would leave slower ones behind")
		}
	}
}

// OR1: a core that begins at a pause or a checkpoint takes the same steps as one that has read
// everything, whatever the members propose. No step is taken while there is no server.
func TestLateCoreAgrees(t *testing.T) {
	rng, members, compared := testenv.Rand(t), []streams.MemberID{a, b, c}, map[bool]int{}
	for range 600 {
		s, from := begin(t, redis), []Effect{Paused, Checked}[rng.IntN(2)]
		var late *Core
		var lateSteps trace
		for range 200 {
			s.gap, s.steps, lateSteps = time.Duration(1+rng.IntN(20))*time.Millisecond, nil, nil
			m := Message{
				Kind: Kind(max(1, rng.IntN(17)-7)), From: members[rng.IntN(3)], Ref: s.header.phase.Version,
				Checkpoint: true, Seed: [32]byte{1}, Restart: rng.IntN(2) == 0,
			}
			if m.Kind == Check || m.Kind == Report {
				m.Ref, m.Sum.State[0] = s.round.version, byte(rng.IntN(3))
			}
			m.Events = AppendEvent(nil, Event{Action(1 + rng.IntN(5)), rng.Uint64N(4), []byte("x"), 7})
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
			case late == nil && effect == from:
				h, err := DecodeHeader(s.Header().Encode())
				if err != nil {
					t.Fatal(err)
				}
				late = New(redis, &lateSteps, s.Position(), h)
			case late == nil:
			case effect == Aborted && from == Paused && late.seed == [32]byte{}:
				late = nil // it has no server to continue with
			case late.Apply(&s.log[len(s.log)-1]) != effect || !slices.Equal(s.steps, lateSteps):
				t.Fatalf("steps %q with effect %d, but the late core took %q", s.steps, effect, lateSteps)
			case !bytes.Equal(late.Header().Encode(), s.Header().Encode()):
				t.Fatalf("the header is %+v, but that of the late core %+v", s.Header(), late.Header())
			default:
				compared[from == Paused] += len(lateSteps)
			}
		}
	}
	if min(compared[false], compared[true]) < 1000 {
		t.Errorf("only %v steps were compared", compared)
	}
}

// OR5
func FuzzMessage(f *testing.F) {
	for kind := Input; kind <= Abort; kind++ {
		f.Add((&Message{Kind: kind, From: a, Ref: 2, Events: AppendEvent(nil, Event{Action: Data, Conn: 1, Data: []byte("x")})}).Append(nil))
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
	s := begin(f, redis)
	s.say(b, 1, true, "x")
	f.Add(s.Header().Encode())
	f.Fuzz(func(t *testing.T, data []byte) {
		h, err := DecodeHeader(data)
		if again, err2 := DecodeHeader(h.Encode()); err == nil && (err2 != nil || fmt.Sprint(again) != fmt.Sprint(h)) {
			t.Fatalf("%+v is decoded as %+v: %v", h, again, err2)
		}
	})
}
