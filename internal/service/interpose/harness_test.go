package interpose

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"dfs/tests/testenv"
)

var epoch = time.Date(2031, 5, 6, 7, 8, 9, 0, time.UTC).UnixNano()

// slice is the time slice of the tests' steps.
const slice = 1 << 15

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
	window uint64            // the credit of new connections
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
	r := &replica{t: t, now: cfg.Time, window: 1 << 40, unread: map[uint64][]byte{}, closed: map[uint64]bool{},
		opened: map[uint64]bool{}}
	if cfg.Output == nil {
		cfg.Output = r.record
	}
	r.start(cfg)
	return r
}

func (r *replica) start(cfg Config) {
	r.t.Helper()
	cfg.Dir = filepath.Join(r.t.TempDir(), strings.Repeat("d", 1+int(launches.Add(17)%100))) // lengths must not matter
	server, err := Start(r.t.Context(), cfg)
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { server.Close() })
	r.Server = server
}

// checkpoint returns the directory of a new checkpoint.
func (r *replica) checkpoint() string {
	r.t.Helper()
	dir := r.t.TempDir()
	wait, err := r.Checkpoint(dir)
	if err == nil {
		err = wait(r.t.Context())
	}
	if err != nil {
		r.t.Fatal(err, r.proc.log.quote())
	}
	return dir
}

// migrate replaces the server by one that continues from a checkpoint, in another directory.
func (r *replica) migrate() {
	r.t.Helper()
	cfg := r.cfg
	cfg.State, cfg.Consume = r.checkpoint(), true
	r.Close()
	os.RemoveAll(cfg.Dir)
	r.start(cfg)
	os.RemoveAll(cfg.State)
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
	b.Step(r.now, slice)
	if !r.opened[conn] {
		r.opened[conn] = true
		b.Open(conn, r.window)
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
	for end := r.now + int64(d); r.now < end; b.Clear() {
		r.now = min(end, max(r.NextTimer(), r.now+int64(10*time.Millisecond)))
		b.Step(r.now, slice)
		r.mustRun(&b)
	}
}

func (r *replica) tryDigest() ([32]byte, error) {
	pending, err := r.Digest(r.now)
	if err != nil {
		return [32]byte{}, err
	}
	for r.DigestNeedsSteps() {
		r.now += int64(time.Millisecond)
		if err := r.tick(r.now); err != nil {
			return [32]byte{}, err
		}
	}
	return pending(r.t.Context())
}

func (r *replica) digest() [32]byte {
	r.t.Helper()
	sum, err := r.tryDigest()
	if err != nil {
		r.t.Fatal(err)
	}
	return sum
}

// save ends the server, and returns the directory of its state.
func (r *replica) save() string {
	r.t.Helper()
	state := r.t.TempDir()
	if err := r.Save(r.now, state); err != nil {
		r.t.Fatal(err)
	}
	return state
}

// restart returns a server that starts from r's state, with another seed.
func (r *replica) restart() *replica {
	r.t.Helper()
	cfg := Config{Program: r.cfg.Program, Seed: r.cfg.Seed, Time: r.now, State: r.save()}
	cfg.Seed[1]++
	return launch(r.t, cfg)
}

// A workload is steps in which 16 connections send requests.
type workload []struct {
	delay    time.Duration
	conns    []uint64
	portions [][]byte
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
			w[i].portions = append(w[i].portions, pending[c][:n:n])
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
		b.Step(r.now, slice)
		for i, conn := range step.conns {
			if !r.opened[conn] {
				r.opened[conn] = true
				b.Open(conn, r.window)
			}
			b.Data(conn, step.portions[i])
		}
		if b.Steps() == group {
			r.mustRun(&b)
			b.Clear()
		}
	}
	r.mustRun(&b)
}

// playEqually runs the workload on three copies, grouped differently, and returns one of them. It
// fails unless their output and digests are equal (IP1), although the second takes checkpoints, and
// the third is replaced by its own (IP7).
func playEqually(t *testing.T, p *Program, state string, start int64, w workload) *replica {
	t.Helper()
	var first *replica
	for i, group := range []int{1, len(w), 7} {
		r := launch(t, Config{Program: p, Seed: [32]byte{1}, Time: start, State: state})
		for part := range slices.Chunk(w, len(w)/3+1) {
			if r.play(part, group); !p.CanSave() {
				continue
			}
			if runtime.GOARCH == "amd64" {
				[]func(){func() {}, func() { os.RemoveAll(r.checkpoint()) }, r.migrate}[i]()
			}
			fmt.Fprintf(&r.log, "digest %x\n", r.digest())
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
