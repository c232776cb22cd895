package interpose

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

// The files of a checkpoint, besides dataDir.
const (
	imageFile  = "image"  // see shim/image.h
	fieldsFile = "server" // the gob encodings of a checkpointed and of the adapter
)

// checkpointed has the fields of a Server that a checkpoint keeps.
type checkpointed struct {
	Processor    []string
	NextTimer    int64
	LastInternal uint64
}

// ErrProcessor means that this machine cannot continue from a checkpoint. Libraries choose their
// instructions when a server starts, so a checkpoint needs all features of that first processor.
var ErrProcessor = errors.New("the snapshot needs features that this machine's processor lacks")

// Processor returns the names of the optional instructions of this machine's processor that compilers
// and libraries use, in order.
var Processor = sync.OnceValue(func() []string {
	info, _ := os.ReadFile("/proc/cpuinfo")
	flags := regexp.MustCompile(`(?m)^flags\s*:.*`).Find(info)
	used := regexp.MustCompile(`^(sse4_.|ssse3|avx.*|v?aes|v?pclmulqdq|sha_ni|gfni|` +
		`bmi.|adx|fma|f16c|movbe|abm|rtm|rd(rand|seed))$`)
	features := slices.DeleteFunc(strings.Fields(string(flags)), func(f string) bool { return !used.MatchString(f) })
	return slices.Sorted(slices.Values(append(features, runtime.GOARCH)))
})

// Processor returns the features that a checkpoint of the server needs.
func (s *Server) Processor() []string { return s.processor }

// fork sends recordClone or recordCheckpoint with descriptors, and returns the process that the
// library has started. The error is final only if s.err is set.
func (s *Server) fork(kind uint32, files ...*os.File) (*os.Process, error) {
	if s.err != nil {
		return nil, s.err
	}
	var fds []int
	for _, f := range files {
		fds = append(fds, int(f.Fd()))
	}
	var sendErr error
	mailbox, err := s.proc.mailbox.SyscallConn()
	if err == nil {
		err = mailbox.Control(func(fd uintptr) {
			sendErr = unix.Sendmsg(int(fd), []byte{0}, unix.UnixRights(fds...), nil, unix.MSG_NOSIGNAL)
		})
	}
	if err = cmp.Or(err, sendErr); err == nil {
		err = s.exchange(header{kind: kind, arg: headerSize}.append(nil), 1)
	}
	if err == nil && s.forked <= 0 {
		err = unix.Errno(-s.forked)
	}
	if err != nil {
		return nil, fmt.Errorf("copy the server: %w", err)
	}
	Sacrifice(s.forked)
	return os.FindProcess(s.forked)
}

// Sacrifice makes a process the first that the kernel kills when it runs out of memory, so that a
// snapshot or a digest fails instead of the server.
func Sacrifice(pid int) { os.WriteFile(fmt.Sprintf("/proc/%d/oom_score_adj", pid), []byte("1000"), 0) }

// clone returns a second server in the state of s, with an empty directory and none of its files.
func (s *Server) clone(dir string) (*Server, error) {
	if err := makeDir(dir); err != nil {
		return nil, err
	}
	unused, err := os.Open(os.DevNull)
	if err != nil {
		return nil, err
	}
	p, inherited, err := newProcess(dir, unused)
	defer closeAll(inherited...)
	var child *os.Process
	if err == nil {
		child, err = s.fork(recordClone, inherited...)
	}
	if err != nil {
		p.disconnect()
		return nil, err
	}
	p.watch(child, func() *os.ProcessState {
		state, _ := child.Wait()
		return state
	})
	c := &Server{proc: p, timeout: s.cfg.Timeout, nextTimer: s.nextTimer, lastInternal: s.lastInternal}
	c.cfg, c.decoder = Config{Program: s.cfg.Program, Dir: dir, Timeout: s.cfg.Timeout}, newDecoder(timedReader{c})
	return c, nil
}

// digestClone has a clone of the server write its state. That leaves no trace in the server, and
// does not hold it up.
func (s *Server) digestClone(time int64, write func(*conversation, io.Writer) error) PendingDigest {
	dir := s.cfg.Dir + ".clone"
	clone, err := s.clone(dir)
	return func(ctx context.Context) ([32]byte, error) {
		defer os.RemoveAll(dir)
		if err != nil {
			return [32]byte{}, err
		}
		defer clone.Close()
		defer context.AfterFunc(ctx, clone.proc.stop)()
		sum := sha256.New()
		if err = clone.awaitHello(); err == nil {
			err = clone.converse(time, func(c *conversation) error { return write(c, sum) })
		}
		return [32]byte(sum.Sum(nil)), err
	}
}

// awaitHello waits until a clone or a restored server is ready for steps.
func (s *Server) awaitHello() error {
	defer s.bePatient()()
	s.serving = true
	return s.exchange(nil, 1)
}

// Checkpoint writes all of the running server to a directory, which it creates or empties: its
// memory, code, threads, connections and files. A server that starts from it continues as this one
// does (IP7), so the other copies need not take part.
//
// Checkpoint holds the server up for a fork and for a copy of its files. It returns a function that
// waits for the rest, must be called once, and may run beside the methods of the server. The errors
// of that function leave the server intact. That of Checkpoint is final, as in Run.
func (s *Server) Checkpoint(dir string) (wait func(context.Context) error, err error) {
	s.setWaiting(true)
	defer s.setWaiting(false)
	child, err := s.beginCheckpoint(dir)
	if err == nil {
		err = copyTree(s.cfg.Dir, filepath.Join(dir, dataDir))
	}
	return func(ctx context.Context) error {
		if child == nil {
			return err
		}
		if err != nil {
			child.Kill()
		}
		defer context.AfterFunc(ctx, func() { child.Kill() })()
		state, waitErr := child.Wait()
		switch {
		case err != nil || waitErr != nil || state.Success():
			return cmp.Or(err, waitErr)
		case state.Exited():
			return fmt.Errorf("write the server's memory to %s: %w", dir, unix.Errno(state.ExitCode()))
		}
		return fmt.Errorf("write the server's memory: %v", state)
	}, s.err
}

// beginCheckpoint returns the process that writes the image.
func (s *Server) beginCheckpoint(dir string) (*os.Process, error) {
	if s.adapter == nil {
		return nil, s.cfg.Program.errStateless()
	}
	if code, _ := compiled(); code.loader == nil {
		return nil, fmt.Errorf("snapshots of a running server need amd64: %w", errors.ErrUnsupported)
	}
	var fields bytes.Buffer
	e := gob.NewEncoder(&fields)
	err := cmp.Or(e.Encode(checkpointed{s.processor, s.nextTimer, s.lastInternal}), e.Encode(s.adapter),
		makeDir(dir), os.WriteFile(filepath.Join(dir, fieldsFile), fields.Bytes(), 0o600))
	if err != nil {
		return nil, err
	}
	image, err := os.OpenFile(filepath.Join(dir, imageFile), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	defer image.Close()
	defer s.bePatient()() // the library copies the open files that have been removed
	return s.fork(recordCheckpoint, image)
}

// IsCheckpoint reports whether Checkpoint has filled a directory.
func IsCheckpoint(state string) bool {
	_, err := os.Stat(filepath.Join(state, imageFile))
	return state != "" && err == nil
}

// launchLoader starts the program that turns itself into the server of a checkpoint.
func (s *Server) launchLoader() error {
	fields, err := os.ReadFile(filepath.Join(s.cfg.State, fieldsFile))
	if err != nil {
		return err
	}
	var saved checkpointed
	d := gob.NewDecoder(bytes.NewReader(fields))
	s.adapter = s.cfg.Program.profile.(statefulProfile).newAdapter()
	if err := cmp.Or(d.Decode(&saved), d.Decode(s.adapter)); err != nil {
		return fmt.Errorf("malformed checkpoint: %w", err)
	}
	s.processor = saved.Processor
	s.nextTimer = saved.NextTimer
	s.lastInternal = saved.LastInternal
	present := func(feature string) bool { return slices.Contains(Processor(), feature) }
	if missing := slices.DeleteFunc(slices.Clone(s.processor), present); len(missing) > 0 {
		return fmt.Errorf("%w: %s", ErrProcessor, strings.Join(missing, ", "))
	}
	code, _ := compiled()
	loader, err := memoryFile("dfs-loader", code.loader)
	if err != nil {
		return err
	}
	defer loader.Close()
	image, err := os.Open(filepath.Join(s.cfg.State, imageFile))
	if err != nil {
		return err
	}
	s.proc, err = startProcess(&s.cfg, &exec.Cmd{Path: pathOf(loader), Args: []string{"dfs-loader"}}, image)
	return err
}
