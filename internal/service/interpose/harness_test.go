package interpose

import (
	"bytes"
	"fmt"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"dfs/tests/testenv"
)

var epoch = time.Date(2031, 5, 6, 7, 8, 9, 0, time.UTC).UnixNano()

var launches atomic.Int64

func inspect(t testing.TB, argv ...string) *Program {
	t.Helper()
	testenv.NeedPrograms(t, argv[0])
	p, err := Inspect(argv)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// A replica is a server and what it has written.
type replica struct {
	*Server
	t      testing.TB
	now    int64
	log    bytes.Buffer      // all output, in order
	unread map[uint64][]byte // by connection
	closed map[uint64]bool
	opened map[uint64]bool
}

// launch starts a server. It fills in the directory, and the time unless that is set.
func launch(t testing.TB, cfg Config) *replica {
	t.Helper()
	if cfg.Time == 0 {
		cfg.Time = epoch
	}
	r := &replica{t: t, now: cfg.Time, unread: map[uint64][]byte{}, closed: map[uint64]bool{},
		opened: map[uint64]bool{}}
	cfg.Dir = filepath.Join(t.TempDir(), strings.Repeat("d", 1+int(launches.Add(17)%100))) // lengths must not matter
	if cfg.Output == nil {
		cfg.Output = r.record
	}
	var err error
	if r.Server, err = Start(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.Close() })
	return r
}

func (r *replica) record(out Output) {
	if len(out.Data) < 64<<10 {
		fmt.Fprintf(&r.log, "%d %v %q\n", out.Conn, out.Closed, out.Data)
	}
	r.unread[out.Conn] = append(r.unread[out.Conn], out.Data...)
	r.closed[out.Conn] = out.Closed
}

func (r *replica) mustRun(b *Batch) {
	r.t.Helper()
	if err := r.Run(b); err != nil {
		r.t.Fatal(err)
	}
}

// send takes a step with input for a connection, which it opens if necessary.
func (r *replica) send(conn uint64, input string) error {
	var b Batch
	b.Step(r.now)
	if !r.opened[conn] {
		r.opened[conn] = true
		b.Open(conn)
	}
	b.Data(conn, []byte(input))
	return r.Run(&b)
}

// ask sends input and returns the connection's unread output.
func (r *replica) ask(conn uint64, input string) string {
	r.t.Helper()
	if err := r.send(conn, input); err != nil {
		r.t.Fatal(err)
	}
	defer delete(r.unread, conn)
	return string(r.unread[conn])
}

// want sends a line, unless it is empty, and checks the reply. A final * in it matches any text.
func (r *replica) want(conn uint64, line, reply string) {
	r.t.Helper()
	if line != "" && !strings.HasSuffix(line, "\r\n") {
		line += "\r\n"
	}
	got := strings.TrimSpace(strings.ReplaceAll(r.ask(conn, line), "\r\n", " "))
	if prefix, open := strings.CutSuffix(reply, "*"); got != reply && !(open && strings.HasPrefix(got, prefix)) {
		r.t.Fatalf("%.100q: got %.300q, want %q", line, got, reply)
	}
}

// pass lets time pass, with a step for each timer.
func (r *replica) pass(d time.Duration) {
	r.t.Helper()
	var b Batch
	for end := r.now + int64(d); r.now < end; b.Reset() {
		r.now = min(end, max(r.NextTimer(), r.now+int64(10*time.Millisecond)))
		b.Step(r.now)
		r.mustRun(&b)
	}
}

func (r *replica) digest() [32]byte {
	r.t.Helper()
	sum, err := r.Digest(r.now)
	if err != nil {
		r.t.Fatal(err)
	}
	return sum
}

func (r *replica) save() []byte {
	r.t.Helper()
	var state bytes.Buffer
	if err := r.Save(r.now, &state); err != nil {
		r.t.Fatal(err)
	}
	return state.Bytes()
}

// restart returns a server that starts from r's state, with another seed.
func (r *replica) restart() *replica {
	r.t.Helper()
	cfg := Config{Program: r.cfg.Program, Seed: r.cfg.Seed, Time: r.now, State: bytes.NewReader(r.save())}
	cfg.Seed[1]++
	return launch(r.t, cfg)
}

// A workload is steps in which 16 connections send requests.
type workload []struct {
	delay  time.Duration
	conns  []uint64
	chunks [][]byte
}

// newWorkload draws so many steps. Some requests are split between two of them.
func newWorkload(t testing.TB, steps int, request func(intn func(int) int) string) workload {
	rng := testenv.Rand(t)
	w := make(workload, steps)
	var pending [16][]byte
	for i := range w {
		w[i].delay = time.Duration(rng.IntN(8000)) * time.Microsecond
		for _, c := range rng.Perm(16)[:rng.IntN(17)] {
			pending[c] = append(pending[c], request(rng.IntN)...)
			n := len(pending[c])
			if rng.IntN(8) == 0 {
				n = rng.IntN(n)
			}
			w[i].conns = append(w[i].conns, uint64(100+c))
			w[i].chunks = append(w[i].chunks, pending[c][:n:n])
			pending[c] = pending[c][n:]
		}
	}
	return w
}

// play runs the workload in batches of so many steps.
func (r *replica) play(w workload, group int) {
	r.t.Helper()
	var b Batch
	for _, step := range w {
		r.now += int64(step.delay)
		b.Step(r.now)
		for i, conn := range step.conns {
			if !r.opened[conn] {
				r.opened[conn] = true
				b.Open(conn)
			}
			b.Data(conn, step.chunks[i])
		}
		if b.Steps() == group {
			r.mustRun(&b)
			b.Reset()
		}
	}
	r.mustRun(&b)
}

// playEqually runs the workload on three copies, grouped differently, and returns one of them. It
// fails unless their output and digests are equal (IP1).
func playEqually(t *testing.T, p *Program, state []byte, start int64, w workload) *replica {
	t.Helper()
	var first *replica
	for _, group := range []int{1, 7, len(w)} {
		cfg := Config{Program: p, Seed: [32]byte{1}, Time: start}
		if state != nil {
			cfg.State = bytes.NewReader(state)
		}
		r := launch(t, cfg)
		for _, half := range []workload{w[:len(w)/2], w[len(w)/2:]} {
			r.play(half, group)
			if p.CanDigest() {
				fmt.Fprintf(&r.log, "digest %x\n", r.digest())
			}
		}
		if first == nil {
			first = r
		}
		requireEqualLogs(t, first, r)
	}
	return first
}

func requireEqualLogs(t testing.TB, a, b *replica) {
	t.Helper()
	if bytes.Equal(a.log.Bytes(), b.log.Bytes()) {
		return
	}
	x, y := strings.Split(a.log.String(), "\n"), strings.Split(b.log.String(), "\n")
	i := 0
	for x[i] == y[i] {
		i++
	}
	t.Fatalf("the copies differ at output %d of %d:\n%.1000s\n%.1000s", i, len(x), x[i], y[i])
}
