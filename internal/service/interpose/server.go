package interpose

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"time"

	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/tasks"
)

var (
	// ErrStuck means that a step did not end within Config.Timeout. The server has been killed.
	ErrStuck = errors.New("the server did not finish a step in time")

	// ErrExited means that the server has exited or was killed.
	ErrExited = errors.New("the server exited")

	// ErrBusy means that the server did not give its state: it is paused, asleep, running a script
	// or it refused. All copies return this error.
	ErrBusy = errors.New("the server cannot give its state now")
)

const (
	defaultTimeout = 30 * time.Second

	// stateTimeoutFactor extends the timeout for steps that read or write all of the state.
	stateTimeoutFactor = 20

	// maxStartup is the time on the server's clock within which it must await connections.
	maxStartup = time.Minute
)

// Config describes a copy of a server. Program's identity, Seed, Time and State must be equal at
// all copies.
type Config struct {
	Program *Program
	Dir     string   // the server's working directory; Start creates or empties it
	Seed    [32]byte // of all randomness; clients must not learn it
	Time    int64    // the time at the start, in Unix nanoseconds

	// State is a directory that Save, Checkpoint or Program.Convert has filled, or "" to start empty.
	// Seed and Time do not apply to a checkpoint. If Consume is set, Start moves files out of the
	// directory, which must be on the filesystem of Dir, instead of copying them.
	State   string
	Consume bool
	// KeepAll makes Start fail if Redis evicts a part of State to meet its maxmemory. A full cache may
	// do that harmlessly after a restart, so it is not the default.
	KeepAll bool

	// Output is called for the output of every connection, on the goroutine that called Run, Digest
	// or Save. The sequence of calls is the same at all copies, apart from Output.Step.
	Output func(Output)
	// Waiting, unless it is nil, is told when the server begins and ends to wait for work that is
	// known to take long: a child process, such as that of BGSAVE, or the copying of its files.
	Waiting func(bool)

	Log     io.Writer     // receives the server's standard output and error; may be nil
	Timeout time.Duration // the real time that a step may take; 0 means 30 s
}

// Output is data that the server wrote to a connection, or its closing of one.
type Output struct {
	Step   int // the index of the step in the batch; 0 during Digest and Save
	Conn   uint64
	Data   []byte // at most 256 KiB, valid during the call
	Closed bool   // Data is empty, and no output follows
}

// A Server is a running copy. Close, Done, Err and Pid may be called at any time; the other methods
// must not be called concurrently.
type Server struct {
	cfg     Config
	proc    *process
	decoder *decoder
	adapter adapter // nil if the profile cannot reach the state

	reported  bool // the library has reported in
	serving   bool // the server awaits connections
	forked    int  // the last answer to Server.fork
	nextTimer int64
	times     []int64 // of the steps in the current batch
	computing int64   // see ComputingSince
	timeout   time.Duration
	deadline  time.Time // of the pipes
	stepEnded bool      // since the deadline was last extended
	err       error     // final

	talk         *conversation // the current one, or nil
	lastInternal uint64
	processor    []string // the features of the processor on which the server began
}

// Start starts a server. It returns when the server has loaded cfg.State and awaits connections.
// ctx applies to the start only.
func Start(ctx context.Context, cfg Config) (*Server, error) {
	if cfg.State != "" && !cfg.Program.CanSave() {
		return nil, cfg.Program.errStateless()
	}
	cfg.Timeout = cmp.Or(cfg.Timeout, defaultTimeout)
	s := &Server{cfg: cfg, timeout: cfg.Timeout, lastInternal: internalConn}
	s.decoder = newDecoder(timedReader{s})
	launch := s.launch
	boot := s.boot
	if IsCheckpoint(cfg.State) {
		launch = s.launchLoader
		boot = s.awaitHello
	}
	if err := fillDir(&cfg); err != nil {
		return nil, err
	}
	if err := launch(); err != nil {
		return nil, err
	}

	release := context.AfterFunc(ctx, s.proc.stop)
	err := boot()
	if !release() {
		err = context.Cause(ctx)
	}
	if err != nil {
		s.proc.stop()
		return nil, fmt.Errorf("start %s: %w", filepath.Base(cfg.Program.path), err)
	}
	return s, nil
}

// launch starts the server's executable.
func (s *Server) launch() error {
	p := s.cfg.Program
	argv, adapter, err := p.profile.command(&s.cfg)
	if err != nil {
		return err
	}
	code, _ := compiled() // Inspect has seen the error
	library, err := memoryFile("dfs-shim", code.library)
	if err != nil {
		return err
	}
	cmd := &exec.Cmd{Path: p.executable(), Args: argv, Env: append(p.environment(), "LD_PRELOAD="+p.preload())}
	s.adapter = adapter
	s.processor = Processor()
	s.proc, err = startProcess(&s.cfg, cmd, library)
	return err
}

// boot greets the library and fires timers until the server awaits connections.
func (s *Server) boot() error {
	if s.cfg.State != "" {
		defer s.bePatient()()
	}
	err := s.exchange(encodeHello(&s.cfg), 2)
	if !s.reported {
		return fmt.Errorf("the preloaded library did not report in: %w", cmp.Or(err, ErrExited))
	}
	for err == nil && !s.serving {
		if s.nextTimer-s.cfg.Time > int64(maxStartup) {
			s.proc.stop()
			return hint.Add(fmt.Errorf("the server does not accept TCP connections%s", s.proc.log.quote()),
				"configure it to listen on any TCP port, as one process in the foreground")
		}
		err = s.tick(s.nextTimer)
	}
	if err != nil || s.adapter == nil {
		return err
	}
	return s.adapter.load(s)
}

// tick takes a step without events.
func (s *Server) tick(time int64) error {
	var b Batch
	b.Step(time, internalCalls)
	return s.run(&b)
}

// Run executes the steps of b in one exchange with the server. After an error, which wraps ErrStuck
// or ErrExited, the server has ended and every call returns that error.
func (s *Server) Run(b *Batch) error {
	if s.adapter == nil {
		return s.run(b)
	}
	s.adapter.observe(b)
	if s.run(b) == nil && !s.serving {
		// Nothing could reach the server any more to undo this, or to save its state.
		s.proc.stop()
		s.err = fmt.Errorf("%w: it has stopped accepting connections%s", ErrExited, s.proc.log.quote())
	}
	return s.err
}

func (s *Server) run(b *Batch) error {
	if s.err != nil || b.Steps() == 0 {
		return s.err
	}
	s.times = b.times
	return s.exchange(b.encode(), b.Steps())
}

// ComputingSince returns the time of the step since which some thread has always used up its time
// slice, or 0.
func (s *Server) ComputingSince() int64 { return s.computing }

// exchange sends records and delivers the output of so many steps. The library's greeting and its
// answer to a request count as steps too.
func (s *Server) exchange(records []byte, steps int) error {
	s.extendDeadline()
	timeout := s.timeout
	_, err := direct(s.proc.input).Write(records)
	for step := 0; err == nil && step < steps; {
		var h header
		var data []byte
		if h, data, err = s.decoder.next(); err != nil {
			break
		}
		switch h.kind {
		case recordHello:
			s.reported = true
			step++
		case recordForked:
			s.forked = int(h.arg)
			step++
		case recordWaiting:
			s.timeout = timeout
			if h.arg != 0 {
				s.timeout = s.patience()
			}
			s.extendDeadline()
			s.setWaiting(h.arg != 0)
		case recordStarting, recordIdle:
			if h.arg != 0 {
				s.computing = 0
			} else if s.nextTimer != 0 && step < len(s.times) {
				s.computing = s.times[step]
			}
			s.serving = h.kind == recordIdle
			s.nextTimer = int64(h.arg)
			s.stepEnded = true
			step++
		default:
			s.deliver(Output{Step: step, Conn: h.arg, Data: data, Closed: h.kind == recordClose})
		}
	}
	if err != nil {
		s.err = s.explain(err)
		s.setWaiting(false)
	}
	return s.err
}

func (s *Server) setWaiting(waiting bool) {
	if s.cfg.Waiting != nil {
		s.cfg.Waiting(waiting)
	}
}

func (s *Server) deliver(out Output) {
	switch {
	case out.Conn < internalConn && s.cfg.Output != nil:
		s.cfg.Output(out)
	case s.talk != nil && out.Conn == s.talk.conn:
		s.talk.receive(out)
	default:
		if r, ok := s.adapter.(resident); ok {
			r.receive(out)
		}
	}
}

// explain ends the server after a failed exchange and returns the reason (IP6).
func (s *Server) explain(err error) error {
	if errors.Is(err, os.ErrDeadlineExceeded) {
		reason := s.timeout.String()
		if s.proc.isSuspended() {
			reason = "a signal has stopped it"
		}
		s.proc.stop()
		return fmt.Errorf("%w (%s)%s", ErrStuck, reason, s.proc.log.quote())
	}
	select {
	case <-s.proc.done:
		s.proc.stop()
		return s.proc.exit
	case <-time.After(2 * time.Second):
		s.proc.stop()
		return hint.Add(fmt.Errorf("%w: it lost its connection to dfs (%v)%s", ErrExited, err, s.proc.log.quote()),
			"if the command starts another program, name that program instead")
	}
}

// extendDeadline gives the server at least its timeout from now. Setting a deadline is not free, so
// it adds some slack that serves the following calls.
func (s *Server) extendDeadline() {
	s.stepEnded = false
	if left := time.Until(s.deadline); left < s.timeout || left > 2*s.timeout {
		s.deadline = time.Now().Add(s.timeout + s.timeout/16)
		s.proc.input.SetWriteDeadline(s.deadline)
		s.proc.output.SetReadDeadline(s.deadline)
	}
}

// patience returns the timeout for work on all of the state.
func (s *Server) patience() time.Duration {
	return min(s.cfg.Timeout, math.MaxInt64/4/stateTimeoutFactor) * stateTimeoutFactor
}

// bePatient extends the timeout until the returned function is called. A server that a signal has
// stopped gets no extension, because all copies wait for the one that saves its state.
func (s *Server) bePatient() (undo func()) {
	before := s.timeout
	s.timeout = s.patience()
	ctx, cancel := context.WithCancel(context.Background())
	var watching sync.WaitGroup
	watching.Go(func() {
		for tasks.Sleep(ctx, s.cfg.Timeout) {
			if s.proc.isSuspended() {
				s.proc.input.SetWriteDeadline(time.Now())
				s.proc.output.SetReadDeadline(time.Now())
			}
		}
	})
	return func() {
		cancel()
		watching.Wait()
		s.timeout = before
	}
}

// A timedReader reads the server's output, with a new deadline for each step.
type timedReader struct{ s *Server }

func (r timedReader) Read(p []byte) (int, error) {
	if r.s.stepEnded {
		r.s.extendDeadline()
	}
	return direct(r.s.proc.output).Read(p)
}

// NextTimer returns the time, in Unix nanoseconds, at which the server wants a step even without
// events. It returns math.MaxInt64 if the server has no timer, and 0 if a thread has used up its
// time slice.
func (s *Server) NextTimer() int64 { return s.nextTimer }

// DigestNeedsSteps reports whether the last PendingDigest will return only after further steps.
func (s *Server) DigestNeedsSteps() bool {
	r, ok := s.adapter.(resident)
	return ok && r.digesting()
}

// A PendingDigest returns a checksum of a server's state. It must be called once, and may run beside
// the methods of the server. An error other than ErrBusy is a failure of this copy alone, such as a
// lack of memory, and leaves the server intact.
type PendingDigest func(context.Context) ([32]byte, error)

// Digest begins to compute a checksum of the state, without keeping the server from its clients. It
// may take steps at the given time, so every copy must call it at the same point of its input. The
// previous PendingDigest must have returned. An error is final, as in Run.
//
// Only copies that took the same steps have equal digests: these cover hidden state too, such as the
// order of hash tables.
func (s *Server) Digest(time int64) (PendingDigest, error) {
	if s.adapter == nil {
		return nil, s.cfg.Program.errStateless()
	}
	pending := s.adapter.digest(s, time)
	return pending, s.err
}

// Save resets all connections, writes the server's data in the server's own formats to the directory
// state (IP4), and ends the server. It creates or empties that directory, which must be on the
// filesystem of Config.Dir.
//
// Connections and the server's hidden state, such as its hash keys, are not saved. A copy that
// starts from the result therefore equals the others that do, but not the one that wrote it.
func (s *Server) Save(time int64, state string) error {
	defer s.Close()
	if s.adapter == nil {
		return s.cfg.Program.errStateless()
	}
	if err := cmp.Or(makeDir(state), os.Mkdir(filepath.Join(state, dataDir), 0o700)); err != nil {
		return err
	}
	return s.adapter.save(s, time, state)
}

func (p *Program) errStateless() error {
	return fmt.Errorf("the %s profile cannot reach the state of a server: %w", p.Profile, errors.ErrUnsupported)
}

// Pid returns the real identifier of the server's process.
func (s *Server) Pid() int { return s.proc.handle.Pid }

// Done returns a channel that is closed when the server's process has ended.
func (s *Server) Done() <-chan struct{} { return s.proc.done }

// Err returns nil while the server runs, and then an error that wraps ErrExited.
func (s *Server) Err() error {
	select {
	case <-s.proc.done:
		return s.proc.exit
	default:
		return nil
	}
}

// Close kills the server and waits for its end. It interrupts the other methods.
func (s *Server) Close() error {
	s.proc.stop()
	return nil
}
