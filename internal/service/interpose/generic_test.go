package interpose

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/hint"
	"dfs/tests/testenv"
)

// compileServer builds testdata/server.c.
func compileServer(t *testing.T, flags ...string) string {
	t.Helper()
	testenv.NeedPrograms(t, "cc")
	path := filepath.Join(t.TempDir(), "server")
	out, err := exec.Command("cc", append(flags, "-pthread", "-o", path, "testdata/server.c")...).CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return path
}

func TestGenericServer(t *testing.T) {
	path := compileServer(t)
	p := inspect(t, path)

	// IP1
	t.Run("copies stay equal", func(t *testing.T) {
		w := newWorkload(t, 100, func(intn func(int) int) string { return string("gutmps"[intn(6)]) })
		if r := playEqually(t, p, "", epoch, w); strings.Count(r.log.String(), "\n") < 100 {
			t.Errorf("little output: %s", &r.log)
		}
	})

	// IP1: the C library reuses a stack only if the kernel is done with its thread, and else allocates.
	t.Run("a thread is gone before the next one runs", func(t *testing.T) {
		launch(t, Config{Program: p}).want(1, "d", "0")
	})

	t.Run("randomness is ChaCha20", func(t *testing.T) {
		// Bytes 8 to 23 of test vector 1 in RFC 8439, A.1. The first 8 place the heap.
		launch(t, Config{Program: p}).want(1, "gu", "28bd8653e56a5d40 1aed8da0b819d2bd")
	})

	// IP2
	t.Run("no socket, and death with the parent", func(t *testing.T) {
		r := launch(t, Config{Program: p})
		r.want(1, "z", "0")
		fds, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", r.Pid()))
		for _, fd := range fds {
			if target, _ := os.Readlink(fd); strings.HasPrefix(target, "socket:") && filepath.Base(fd) != "8" {
				t.Errorf("%s is %s", fd, target)
			}
		}
		if len(fds) == 0 {
			t.Error("no descriptors to check")
		}
		r.proc.lifeline.Close() // as the kernel does when this process dies
		<-r.Done()
	})

	// IP6
	t.Run("exit", func(t *testing.T) {
		r := launch(t, Config{Program: p})
		err := r.send(1, "x")
		if !errors.Is(err, ErrExited) || !strings.Contains(err.Error(), "status 3") || !strings.Contains(err.Error(),
			"asked to exit") {
			t.Errorf("got %v", err)
		}
		if again := r.send(1, "t"); again != err || r.Err() != err {
			t.Errorf("later got %v and %v", again, r.Err())
		}
	})

	// IP6
	t.Run("endless step", func(t *testing.T) {
		r := launch(t, Config{Program: p})
		r.timeout = 50 * time.Millisecond
		if err := r.send(1, "h"); !errors.Is(err, ErrStuck) || r.Err() == nil {
			t.Errorf("got %v, and the process reports %v", err, r.Err())
		}
	})

	// IP3
	t.Run("a write waits for credit", func(t *testing.T) {
		r := launch(t, Config{Program: p})
		r.window = 4
		r.want(1, "zzz", "0 0")
		r.want(2, "zzz", "0 0")
		var b Batch
		b.Step(r.now, slice)
		b.Credit(1, 100)
		b.Reset(2)
		r.mustRun(&b)
		if got := string(r.unread[1]); got != "\r\n0\r\n" || len(r.unread[2]) > 0 || r.closed[1] || !r.closed[2] {
			t.Errorf("the output is %v, and closed are %v", r.unread, r.closed)
		}
	})

	// IP8
	t.Run("the output of a child arrives", func(t *testing.T) {
		launch(t, Config{Program: p}).want(1, "c", "child 0")
	})

	// IP3, IP8
	t.Run("a child gets an error beyond the credit", func(t *testing.T) {
		r := launch(t, Config{Program: p})
		r.window = 4
		r.want(1, "f", "xxxx")
		var b Batch
		b.Step(r.now, slice)
		b.Credit(1, 100)
		r.mustRun(&b)
		r.want(1, "", fmt.Sprintf("%x", int(unix.ENOBUFS)))
	})

	t.Run("never listens", func(t *testing.T) {
		_, err := Start(t.Context(), Config{Program: inspect(t, path, "idle"), Dir: t.TempDir(), Time: epoch})
		if err == nil || !strings.Contains(err.Error(), "does not accept TCP connections") {
			t.Errorf("got %v", err)
		}
	})

	t.Run("no state", func(t *testing.T) {
		r := launch(t, Config{Program: p})
		if _, err := r.Digest(epoch); p.CanSave() || !errors.Is(err, errors.ErrUnsupported) {
			t.Errorf("got %v", err)
		}
	})
}

// IP5, IP2
func TestBadPrograms(t *testing.T) {
	testenv.NeedPrograms(t, "redis-server", "memcached")
	dir := t.TempDir()
	write := func(name, text string, mode os.FileMode) string {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.WriteFile(path, []byte(text), 0o700), os.Chmod(path, mode)); err != nil {
			t.Fatal(err)
		}
		return path
	}
	self, _ := os.Executable()
	static := compileServer(t, "-static")
	included := write("included.conf", "cluster-enabled yes\n", 0o600)
	for _, test := range [][]string{ // the error, and argv
		{"cannot run", "no-such-server"},
		{"statically linked", static},
		{"Go program", self},
		{"not an ELF", write("script", "#!/bin/sh\n", 0o700)},
		{"setuid", write("setuid", "", 0o700|os.ModeSetuid)},
		{"replicaof", "redis-server", "--replicaof", "host", "1"},
		{"loadmodule", "redis-server", "--loadmodule", "m.so"},
		{"cluster-enabled", "redis-server", write("redis.conf", "include "+included, 0o600)},
		{"cannot be renamed", "redis-server", "--rename-command", "CONFIG", ""},
		{"unexpected argument", "redis-server", "-"},
		{"option -d ", "memcached", "-m", "64", "-vd"},
		{"--enable-sasl", "memcached", "--enable-sasl"},
		{"text protocol", "memcached", "-B", "binary"},
		{"external storage", "memcached", "-o", "ext_path=/x:1G"},
	} {
		if _, err := Inspect(test[1:]); err == nil || !strings.Contains(err.Error(), test[0]) || hint.Of(err) == "" {
			t.Errorf("%q: got %v with hint %q", test[1:], err, hint.Of(err))
		}
	}

	p := inspect(t, "redis-server", "--no-such-option", "1")
	start := func(cfg Config) error {
		cfg.Program, cfg.Dir, cfg.Time = p, t.TempDir(), epoch
		_, err := Start(t.Context(), cfg)
		return err
	}
	if err := start(Config{}); !strings.Contains(fmt.Sprint(err), "no-such-option") {
		t.Errorf("an unknown option: got %v", err)
	}
	p = inspect(t, "memcached")
	state := t.TempDir()
	if err := p.Convert(write("dump", "add a 0 0 1\r\nx\r\nadd b 0 0 5\r\nxy", 0o600), state); err != nil {
		t.Fatal(err)
	}
	if err := start(Config{State: state}); !strings.Contains(fmt.Sprint(err), "truncated") {
		t.Errorf("a truncated dump: got %v", err)
	}
	p.path, p.profile = static, generic{static, "idle"} // as if Inspect had missed that it is static
	p.file, _ = os.Open(static)
	if err := start(Config{Timeout: 50 * time.Millisecond}); !strings.Contains(fmt.Sprint(err), "did not report in") {
		t.Errorf("without the library: got %v", err)
	}
}

// IP1: an upgrade of the server's package does not change the program of a copy that is running.
func TestReplacedExecutable(t *testing.T) {
	code, err := os.ReadFile(inspect(t, "redis-server").path)
	path := filepath.Join(t.TempDir(), "redis-server")
	if err := errors.Join(err, os.WriteFile(path, code, 0o700)); err != nil {
		t.Fatal(err)
	}
	p := inspect(t, path)
	if err := errors.Join(os.Remove(path), os.Symlink("/bin/false", path)); err != nil {
		t.Fatal(err)
	}
	launch(t, Config{Program: p}).want(1, "PING", "+PONG")
}

func TestIdentity(t *testing.T) {
	conf := filepath.Join(t.TempDir(), "redis.conf")
	identify := func(text string, args ...string) Identity {
		if err := os.WriteFile(conf, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return inspect(t, append([]string{"redis-server", conf}, args...)...).Identity
	}
	id := identify("hz 10\n")
	if id["libc.so.6"] == "" || id["executable"] == "" {
		t.Errorf("incomplete: %v", id)
	}
	if diff := id.Diff(identify("# a comment\nhz 10\nport 1\n")); diff != "" {
		t.Errorf("lines without effect make a difference: %s", diff)
	}
	if diff := id.Diff(identify("hz 20\n")); !strings.HasPrefix(diff, "configuration: ") {
		t.Errorf("another file: got %q", diff)
	}
	if diff := id.Diff(identify("hz 10\n", "--hz", "5")); !strings.Contains(diff, `--hz 5" there`) {
		t.Errorf("other arguments: got %q", diff)
	}
}
