package node

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/client"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/clock"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/node/datadir"
	"dfs/internal/node/membership"
	"dfs/tests/testenv"
)

// startStalled runs node 3 of c. Its next repair, before it has done anything, closes began and waits for
// finish. So whatever the mount serves in between comes from the other nodes.
func startStalled(t *testing.T, c *movingCluster) (began chan struct{}, finish func()) {
	began = make(chan struct{})
	stalled, finish := context.WithCancel(t.Context())
	ctx, cancel := context.WithCancel(t.Context())
	var loggers atomic.Int32
	var running sync.WaitGroup
	running.Go(func() {
		err := Run(ctx, *c.config[3], Options{Logger: func(slog.Level) *slog.Logger {
			if loggers.Add(1) == 2 { // the first is that of the first incarnation
				close(began)
				select {
				case <-stalled.Done():
				case <-time.After(nodeTimeout):
					t.Error("a call waits for the repair")
				}
			}
			return slog.New(slog.NewTextHandler(t.Output(), nil))
		}})
		if err != nil {
			t.Errorf("node 3: %v", err)
		}
	})
	c.stops[3] = func() { finish(); cancel(); running.Wait() }
	t.Cleanup(c.stops[3])
	return began, finish
}

// mountedCluster returns three nodes, of which node 2 is mounted. Node 3 has a mount point, and is stopped.
func mountedCluster(t *testing.T) *movingCluster {
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "aborting a busy mount requires root")
	}
	mounts := []string{2: mountConfig(t).Mount, 3: mountConfig(t).Mount}
	c := newSerialCluster(t, 3) // the child processes of other tests would inherit its open files
	c.stop(2, 3)
	c.config[2].Mount, c.config[3].Mount = mounts[2], mounts[3]
	c.start(2)
	c.awaitSettled()
	t.Cleanup(func() { _ = mountpoint.Abort(mounts[2]) })
	return c
}

func eventually(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for deadline := time.Now().Add(nodeTimeout); !ok(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

// hasText reports whether a file holds want. It avoids os.Open, which polls the file: that can deadlock
// this process if its mount has only just begun to serve.
func hasText(name, want string) bool {
	fd, err := syscall.Open(name, syscall.O_RDONLY|syscall.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	f := os.NewFile(uintptr(fd), name)
	defer f.Close()
	text, err := io.ReadAll(f)
	return err == nil && string(text) == want
}

// While the node restarts on a rebuilt replica of the root group, the mount reads and writes through the
// other nodes. Open files and running programs survive both handovers, and a lock request waits for the node.
func TestMountUsesPeersDuringRepair(t *testing.T) {
	c := mountedCluster(t)
	began, finish := startStalled(t, c)
	c.awaitSettled()
	here := func(name string) string { return filepath.Join(c.config[3].Mount, name) }
	there := func(name string) string { return filepath.Join(c.config[2].Mount, name) }

	must(t, exec.Command("sh", "-ec", `cd $0; echo old >file; echo old >unlinked; mkdir @snapshots/s
		cp /bin/sleep program; sync .`, here("")).Run())
	open := func(name string, flags int) *os.File {
		f, err := os.OpenFile(here(name), flags, 0)
		must(t, err)
		t.Cleanup(func() { f.Close() })
		return f
	}
	file, unlinked, past := open("file", os.O_RDWR), open("unlinked", os.O_RDONLY), open("@snapshots/s/file", os.O_RDONLY)
	must(t, os.Remove(here("unlinked")))
	program := exec.Command("sh", "-c", "exec $0 1000", here("program"))
	must(t, program.Start())
	endProgram := sync.OnceFunc(func() { _ = program.Process.Kill(); _ = program.Wait() })
	defer endProgram()
	eventually(t, "the program runs", func() bool {
		exe, _ := os.Readlink(filepath.Join("/proc", strconv.Itoa(program.Process.Pid), "exe"))
		return exe == here("program")
	})
	isRunning := func() bool {
		f, err := os.OpenFile(there("program"), os.O_WRONLY, 0)
		f.Close()
		return errors.Is(err, syscall.ETXTBSY)
	}
	check := func(when, want string) {
		t.Helper()
		must(t, os.WriteFile(there("file"), []byte(want), 0o600))
		_, err := os.Stat(here("@snapshots/s/file")) // a lookup makes the kernel compare generations
		must(t, err)
		for f, want := range map[*os.File]string{file: want, unlinked: "old\n", past: "old\n"} {
			_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
			if text, err := io.ReadAll(io.NewSectionReader(f, 0, 100)); err != nil || string(text) != want {
				t.Errorf("%s, %s has %q, %v", when, f.Name(), text, err)
			}
		}
		_, err = file.WriteAt([]byte(when), 0)
		if must(t, errors.Join(err, file.Sync())); !hasText(there("file"), when) {
			t.Errorf("%s, the other node misses a write", when)
		}
		eventually(t, "the other node knows of the program "+when, isRunning)
	}
	check("before the repair", "one")

	must(t, os.Rename(filepath.Join(c.config[3].Data, "index"), filepath.Join(t.TempDir(), "index")))
	await(t, "the repair", began)
	check("during the repair", "two")
	if err := exec.Command("flock", "--wait", "0.1", here("file"), "true").Run(); err == nil {
		t.Error("the stand-in has granted a lock")
	}
	locker := exec.Command("flock", "--nonblock", here("file"), "true")
	must(t, locker.Start())
	locked := make(chan error, 1)
	go func() { locked <- locker.Wait() }()
	awaitCall(t, locker.Process.Pid)

	finish()
	must(t, await(t, "the lock", locked))
	c.awaitSettled()
	c.await(1, func(st *control.Status) bool { return len(st.Clients) == 0 })
	check("after the repair", "three")
	endProgram()
	eventually(t, "the other node may write to the program", func() bool { return !isRunning() })
	must(t, errors.Join(file.Close(), unlinked.Close(), past.Close()))
}

// The read that finds the index corrupt is answered by the other nodes. A lock costs the applications their
// mount, and the one that the stand-in makes instead lasts.
func TestReadOfDamagedIndexGoesToPeers(t *testing.T) {
	c := mountedCluster(t)
	names := fill(t, *c.config[3])
	for _, locked := range []bool{false, true} {
		began, finish := startStalled(t, c)
		c.awaitSettled()
		holder, err := os.Open(names[0])
		must(t, err)
		defer holder.Close()
		if locked {
			must(t, syscall.Flock(int(holder.Fd()), syscall.LOCK_EX))
		}
		flipTables(t, tablesOf(*c.config[3]), 1000)
		if locked {
			for _, name := range names {
				_, _ = os.ReadFile(name) // one of these meets the damage
			}
			await(t, "the repair", began)
			eventually(t, "the stand-in has mounted", func() bool { return hasText(names[0], names[0]) })
		}
		checkFiles(t, names)
		await(t, "the repair", began)
		f, err := os.Open(names[1])
		must(t, err)
		finish()
		c.awaitSettled()
		checkFiles(t, names)
		must(t, errors.Join(f.Sync(), f.Close(), mountpoint.Abort(c.config[3].Mount))) // see release
		c.stop(3)
	}
}

// A node that finds damage as it starts mounts before the repair, and can be stopped during it.
func TestMountDuringRepairAtStart(t *testing.T) {
	c := mountedCluster(t)
	name := filepath.Join(c.config[3].Mount, "file")
	must(t, os.WriteFile(filepath.Join(c.config[2].Mount, "file"), []byte("text"), 0o600))
	for _, finished := range []bool{true, false} {
		flipTables(t, tablesOf(*c.config[3]), 100)
		began, finish := startStalled(t, c)
		await(t, "the repair", began)
		eventually(t, "the mount serves", func() bool { return hasText(name, "text") })
		if finished {
			f, err := os.Open(name)
			must(t, err)
			finish()
			c.awaitSettled()
			_, err = f.Stat()
			must(t, errors.Join(err, f.Close()))
			must(t, mountpoint.Abort(c.config[3].Mount)) // see release
		}
		c.stop(3)
	}
	if state := mountpoint.StateOf(c.config[3].Mount); state == mountpoint.Live {
		t.Error("the stand-in has outlived the node")
	}
}

// Only a configured node, with its own key, can have a stand-in, and only if the peers have what it has seen.
func TestDialStandIn(t *testing.T) {
	c := newMovingCluster(t, 3)
	other, err := membership.Init(Config{Data: t.TempDir(), Listen: uniqueAddress()})
	must(t, err)
	var seen ids.Version
	dial := func(id ids.NodeID, keyOf, certificateOf string) error {
		key, err := datadir.LoadCredentials(keyOf, time.Now)
		must(t, err)
		certificate, err := datadir.LoadCredentials(certificateOf, time.Now)
		must(t, err)
		own, err := datadir.LoadCredentials(c.config[2].Data, time.Now)
		must(t, err)
		s, err := client.DialStandIn(t.Context(), client.Node{
			ID: id, Cluster: own.Name.Cluster, Authority: own.Authority.Fingerprint(), Key: key.Key,
			Certificate: certificate.Certificate().Raw, Peers: []string{c.config[2].Listen}, Seen: seen,
			Clock: clock.New(clock.Machine(time.Now), clock.State{}), Logger: slog.New(slog.DiscardHandler),
		})
		if err == nil {
			s.Close()
		}
		return err
	}
	one, three, foreign := c.config[1].Data, c.config[3].Data, other.Config.Data
	must(t, dial(1, one, one))
	for what, err := range map[string]error{
		"another node":    dial(1, three, three),
		"another key":     dial(1, foreign, one),
		"another cluster": dial(1, foreign, foreign),
		"an unknown node": dial(4, one, one),
	} {
		if !errors.Is(err, errs.AccessDenied) {
			t.Errorf("%s: %v", what, err)
		}
	}
	seen = ids.MakeVersion(1, 1<<20)
	if err := dial(1, one, one); !errors.Is(err, errs.Fenced) {
		t.Errorf("after a version that the peers do not have: %v", err)
	}
}
