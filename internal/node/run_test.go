package node

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/host/config"
	"dfs/internal/host/memlimit"
	"dfs/internal/host/mount"
	"dfs/internal/host/mount/fusemount"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/node/datadir"
	"dfs/internal/rpc"
	"dfs/shards/router"
	"dfs/tests/testenv"
)

// nodeTimeout limits the start and the stop of a node.
const nodeTimeout = time.Minute

// testNode is a node that runs in this process.
type testNode struct {
	t     *testing.T
	mount string
	stop  context.CancelFunc
	ended chan error // receives the result of Run, and is then closed
	// serves gets a value whenever an incarnation has begun to serve.
	serves chan struct{}
}

// startNode runs a node and waits until it serves.
func startNode(t *testing.T, c Config) *testNode {
	t.Helper()
	return startNodeWithReload(t, c, nil)
}

func startNodeWithReload(t *testing.T, c Config, reload *mount.Reload) *testNode {
	t.Helper()
	return startNodeWith(t, c, Options{Reload: reload})
}

func startNodeWith(t *testing.T, c Config, o Options) *testNode {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	l := &testNode{t: t, mount: c.Mount, stop: cancel, ended: make(chan error, 1), serves: make(chan struct{}, 100)}
	ready := make(chan struct{}, 100)
	o.Program, o.Ready = "test", func(Config) { ready <- struct{}{} }
	o.MountHost = new(fusemount.Host)
	o.Router = func(*router.Router) { l.serves <- struct{}{} }
	o.Logger = func(slog.Level) *slog.Logger { return slog.New(slog.NewTextHandler(t.Output(), nil)) }
	go func() {
		defer close(l.ended)
		l.ended <- Run(ctx, c, o)
	}()
	t.Cleanup(func() {
		cancel()
		mountpoint.Abort(c.Mount) // a process cannot exit while it waits for a mount that it serves itself
		select {
		case <-l.ended:
		case <-time.After(nodeTimeout):
			t.Error("timed out waiting for the node to stop")
		}
	})
	select {
	case <-ready:
	case err := <-l.ended:
		t.Fatalf("the node did not start: %v", err)
	case <-time.After(nodeTimeout):
		t.Fatal("timed out waiting for the node to serve")
	}
	return l
}

// shutdown stops the node gracefully.
func (l *testNode) shutdown() {
	l.t.Helper()
	l.stop()
	l.awaitEnd()
}

func (l *testNode) awaitEnd() {
	l.t.Helper()
	select {
	case err := <-l.ended:
		if err != nil {
			l.t.Fatal(err)
		}
	case <-time.After(nodeTimeout):
		l.t.Fatal("timed out waiting for the node to stop")
	}
}

// release stops the node so that this process can start another on its directory. A graceful shutdown
// keeps the storage open if the mount is busy, as it is when some process has just copied the mount
// namespace. So release also aborts the mount.
func (l *testNode) release() {
	l.t.Helper()
	m, _ := mountpoint.At(l.mount)
	abort, err := m.OpenAbort()
	l.stop()
	if err == nil {
		abort.WriteString("1")
		abort.Close()
	}
	l.awaitEnd()
}

func mountConfig(t *testing.T) Config {
	t.Helper()
	if err := mountpoint.CheckFUSE(fuseDevice); err != nil {
		testenv.Unavailable(t, "cannot mount here: %v", err)
	}
	dir := t.TempDir()
	mount := filepath.Join(dir, "mnt")
	if err := os.Mkdir(mount, 0o700); err != nil {
		t.Fatal(err)
	}
	return Config{Data: filepath.Join(dir, "data"), Mount: mount}
}

// ND4: a graceful shutdown releases the mount and the lock, and acknowledged writes survive it.
func TestRestart(t *testing.T) {
	c := mountConfig(t)
	file := filepath.Join(c.Mount, "file")
	want := ""
	for range 3 {
		l := startNode(t, c)
		if got, err := os.ReadFile(file); want != "" && (err != nil || string(got) != want) {
			t.Fatalf("ND4: read %q, %v; want %q", got, err, want)
		}
		want += "a line\n"
		if err := os.WriteFile(file, []byte(want), 0o600); err != nil {
			t.Fatal(err)
		}
		l.shutdown()
		if _, still := mountpoint.At(c.Mount); still {
			t.Error("ND4: still mounted")
		}
		if pid, err := control.Holder(c.Data); pid != 0 || err != nil {
			t.Errorf("ND4: still locked by %d, %v", pid, err)
		}
	}
}

// ND4: an open file does not block shutdown.
func TestStopWhileInUse(t *testing.T) {
	c := mountConfig(t)
	l := startNode(t, c)
	f, err := os.Create(filepath.Join(c.Mount, "open"))
	if err != nil {
		t.Fatal(err)
	}
	l.shutdown()
	if _, still := mountpoint.At(c.Mount); still {
		t.Error("ND4: still mounted")
	}
	f.Close()
}

// ND4: an open file on a lazily unmounted filesystem does not block shutdown.
func TestStopAfterDetach(t *testing.T) {
	c := mountConfig(t)
	l := startNode(t, c)
	f, err := os.Create(filepath.Join(c.Mount, "open"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := mountpoint.Detach(c.Mount); err != nil {
		t.Fatal(err)
	}
	l.shutdown()
}

func TestUnmountFromOutsideStops(t *testing.T) {
	c := mountConfig(t)
	l := startNode(t, c)
	if err := mountpoint.Unmount(c.Mount); err != nil {
		t.Fatal(err)
	}
	select {
	case err := <-l.ended:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(20 * time.Second):
		t.Error("still running")
	}
}

func TestStatusAndStop(t *testing.T) {
	c := Config{Data: filepath.Join(t.TempDir(), "data"), Shards: 2}
	l := startNode(t, c)
	st, err := control.GetStatus(t.Context(), c.Data)
	if err != nil {
		t.Fatal(err)
	}
	if st.Phase != control.Serving || st.View != 1 || len(st.Subgroups) != 3 || st.Subgroups[2].Name != "data 2" ||
		st.Log.Segments == 0 ||
		st.Memory.Resident == 0 || st.Incarnation == 0 || len(st.Members) != 1 || !st.Members[0].Connected {
		t.Errorf("status %+v", st)
	}
	if _, err := datadir.Open(c.WithDefaults()); errs.KindOf(err) != errs.Busy {
		t.Errorf("ND2: %v", err)
	}
	if _, err := control.Stop.Call(t.Context(), c.Data, rpc.None{}); err != nil {
		t.Error(err)
	}
	if err := <-l.ended; err != nil {
		t.Error(err)
	}
}

// A waiting node names the missing peers, and can be stopped.
func TestWaitingForPeers(t *testing.T) {
	c := newSerialCluster(t, 3)
	c.stop(1, 2, 3)
	startWaitingNode(t, *c.config[2], Options{})("not connected to the nodes 1, 3")
}

// Nodes whose clocks differ too much refuse each other, and both say why.
func TestClockSkewIsRejected(t *testing.T) {
	c := newSerialCluster(t, 2)
	c.stop(1, 2)
	first := startWaitingNode(t, *c.config[1], Options{})
	ahead := func() time.Time { return time.Now().Add(2 * time.Second) }
	second := startWaitingNode(t, *c.config[2], Options{Clock: ahead})
	either := []string{
		"the clock of node 2 is 2s ahead, the limit is 500ms", "the clock of node 1 is 2s behind, the limit is 500ms",
	}
	first(either...)
	second(either...)
}

// startWaitingNode runs a node that cannot serve. The returned function waits until the node's
// status contains one of texts, then stops it.
func startWaitingNode(t *testing.T, c Config, o Options) func(texts ...string) {
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- Run(ctx, c, o) }()
	return func(texts ...string) {
		t.Helper()
		defer cancel()
		tick := time.NewTicker(5 * time.Millisecond)
		defer tick.Stop()
		deadline, reason := time.After(20*time.Second), ""
		isOne := func(text string) bool { return strings.Contains(rounded(reason), text) }
		for !slices.ContainsFunc(texts, isOne) {
			select {
			case <-tick.C:
			case err := <-ended:
				t.Fatalf("ended: %v", err)
			case <-deadline:
				t.Fatalf("reason %q, want %q", reason, texts)
			}
			st, err := control.GetStatus(t.Context(), c.Data)
			if err == nil {
				reason = st.Reason
			} else if !errors.Is(err, control.ErrNotRunning) && !errors.Is(err, errs.NotFound) {
				t.Fatal(err)
			}
		}
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	}
}

// rounded rounds durations near two seconds, to hide the latency of the handshake.
func rounded(reason string) string {
	return regexp.MustCompile(`(1\.9\d*|2\.0\d*)s`).ReplaceAllString(reason, "2s")
}

// The memory limit grows with the number of inodes that the kernel pins.
func TestMemoryLimitGrowsWithInodes(t *testing.T) {
	c := mountConfig(t)
	t.Setenv("GOMEMLIMIT", "")
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))
	l := startNode(t, c)
	for i := range memlimit.EntriesPerStep {
		if err := unix.Mknod(filepath.Join(c.Mount, strconv.Itoa(i)), unix.S_IFREG|0o600, 0); err != nil {
			t.Fatal(err)
		}
	}
	want := int64(config.DefaultMemory) + memlimit.EntriesPerStep*memlimit.BytesPerEntry
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for began := time.Now(); debug.SetMemoryLimit(-1) != want; <-tick.C {
		if time.Since(began) > 20*time.Second {
			t.Fatalf("the limit is %d, want %d", debug.SetMemoryLimit(-1), want)
		}
	}
	l.shutdown()
}

// ND5: a node listens only with a certificate. It founds no cluster in place of a missing directory.
func TestListeningNeedsInit(t *testing.T) {
	standalone := Config{Data: filepath.Join(t.TempDir(), "data"), Shards: 1}
	listening := standalone
	listening.Listen = testenv.FreeAddress(t)
	o := Options{Ready: func(Config) { t.Fatal("the node serves") }}
	if err := Run(t.Context(), listening, o); !errors.Is(err, errs.NotFound) || datadir.IsDataDir(listening.Data) {
		t.Errorf("without a data directory: %v", err)
	}
	startNode(t, standalone).shutdown()
	if err := Run(t.Context(), listening, o); !strings.Contains(hint.Of(err), "dfs init") {
		t.Errorf("on the directory of a standalone node: %v, hint %q", err, hint.Of(err))
	}
}
