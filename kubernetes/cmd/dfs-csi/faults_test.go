package main

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"dfs/internal/api/control"
	"dfs/tests/testenv"
)

var crashRounds = flag.Int("crashes", 2, "how often TestCrashes interrupts each call")

// An application has a volume as a container does: through a mount that the driver cannot replace, with a file that
// is open and locked.
type application struct {
	w      *world
	volume *csi.Volume
	root   *os.Root
	file   *os.File
	want   string
}

func (w *world) newApplications(count int) (all []*application) {
	for i := range count {
		a := &application{w: w, volume: w.create(claim(fmt.Sprint("app-", i), nil))}
		var err error
		a.root, err = os.OpenRoot(w.node.mount(a.volume))
		w.must(err)
		w.Cleanup(func() {
			a.file.Close()
			a.root.Close()
		})
		w.must(a.open())
		all = append(all, a)
	}
	return all
}

func (a *application) open() (err error) {
	a.file.Close()
	if a.file, err = a.root.OpenFile("log", os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644); err != nil {
		return err
	}
	return errors.Join(unix.Flock(int(a.file.Fd()), unix.LOCK_EX|unix.LOCK_NB), a.commit())
}

func (a *application) commit() error {
	err := errors.Join(errorOf(a.file.WriteString("x")), a.file.Sync())
	if err == nil {
		a.want += "x"
	}
	return err
}

// tryLock takes the application's lock through a node, and releases it.
func (a *application) tryLock() error {
	f, err := os.Open(a.w.dataOf(a.volume) + "/log")
	a.w.must(err)
	defer f.Close()
	return unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
}

// check verifies that the application can commit, still has its lock, and has lost nothing.
func (a *application) check() {
	a.w.Helper()
	a.w.must(a.commit(), unless(a.tryLock() == unix.EWOULDBLOCK, "the lock is lost"))
	a.w.wantFile(a.w.dataOf(a.volume)+"/log", a.want)
}

// reopen verifies that the open file has failed, and waits until a new one works.
func (a *application) reopen() {
	a.w.Helper()
	a.w.must(unless(a.commit() != nil, "a file is still open"))
	a.w.await("a new file", a.open)
	a.check()
}

func TestMountsOutliveTheDriver(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 3)
	apps := w.newApplications(3)
	each := func(fn func(*application)) {
		t.Helper()
		for _, a := range apps {
			fn(a)
		}
	}
	mounter := w.node.mounter()
	w.node.kill()
	each((*application).check)

	t.Log("an upgrade while the applications commit")
	text, err := os.ReadFile(w.node.program)
	w.node.program = w.path("newer")
	w.must(err)
	// A child that another test forks meanwhile would have the file open for writing, and exec would fail with ETXTBSY.
	write := exec.Command("install", "-m755", "/dev/stdin", w.node.program)
	write.Stdin = bytes.NewReader(append(text, 0))
	w.must(write.Run())
	var committing sync.WaitGroup
	stop := make(chan struct{})
	each(func(a *application) {
		committing.Go(func() {
			for {
				select {
				case <-stop:
					return
				case <-time.After(time.Millisecond):
				}
				if err := a.commit(); err != nil {
					t.Errorf("a commit during the upgrade: %v", err)
					return
				}
			}
		})
	})
	w.node.start()
	w.await("the upgrade", func() error {
		running, err := os.Stat(fmt.Sprintf("/proc/%d/exe", mounter))
		return errors.Join(err, unless(err != nil || running.Size() > int64(len(text)), "the old program runs"))
	})
	close(stop)
	committing.Wait()
	each((*application).check)

	t.Log("a crash of the mounter, without a plugin")
	first := apps[0].volume
	subFile, subDir := w.node.target(first, "file"), w.node.target(first, "directory") // as the kubelet binds a subPath
	w.write(subFile, "")
	w.must(os.Mkdir(subDir, 0o755), apps[0].root.Mkdir("sub", 0o755),
		unix.Mount(w.node.target(first, "pod")+"/log", subFile, "", unix.MS_BIND, ""),
		unix.Mount(w.node.target(first, "pod")+"/sub", subDir, "", unix.MS_BIND, ""))
	unmounted := func(path string) func() error {
		return func() error { return unless(!slices.Contains(w.mounts(w.node.dir), path), "%s is mounted", path) }
	}
	w.node.kill()
	w.node.killMounter(false)
	each((*application).reopen)
	w.node.start()
	w.await("the removal of a file's mount", unmounted(subFile))

	t.Log("a request to stop is a restart too")
	mounter = w.node.mounter()
	w.must(unix.Kill(mounter, unix.SIGTERM))
	w.await("a new mounter", func() error { return unless(!slices.Contains([]int{0, mounter}, w.node.mounter()), "none") })
	each((*application).reopen)
	w.must(writeSynced(subDir+"/file", nil), errorOf(apps[0].root.Stat("sub/file")))

	t.Log("a crash of the mounter and its keeper")
	w.must(w.node.publish(apps[0].volume, "reader", true))
	w.node.killMounter(true)
	each(func(a *application) {
		a.file.Close()
		w.await("a new mount", func() error { return errorOf(os.Stat(w.node.target(a.volume, "pod") + "/log")) })
		w.must(writeSynced(w.node.target(a.volume, "pod")+"/new", nil))
	})
	w.await("a new read-only mount", func() error {
		err := os.Remove(w.node.target(apps[0].volume, "reader") + "/log")
		return unless(errors.Is(err, unix.EROFS), "removing a file: %v", err)
	})
	w.await("the removal of a dead subPath", unmounted(subDir))
	w.must(w.node.unpublish(apps[0].volume, "reader"))
	each(func(a *application) { w.node.discard(a.volume) })
	w.wantNoLeftovers()
}

// An attempt to replace revoked credentials may fail after it has deleted them.
func TestRepairWithoutCredentials(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	v := w.create(claim("volume", nil))
	w.must(w.attach(v, "one", readWriteOnce))
	dir := w.node.mount(v)
	w.node.kill()
	w.node.killMounter(true)
	files, _ := filepath.Glob(filepath.Join(w.node.state(), "clients", v.VolumeId, "*"))
	for _, file := range files {
		if filepath.Base(file) != "mount.json" {
			w.must(os.RemoveAll(file))
		}
	}

	// The first attempt fails too. Each may leave a revoked client, so the next must not follow in the usual two seconds.
	w.must(os.Rename(w.token, w.token+".away"))
	began := time.Now()
	w.node.start()
	w.node.awaitFailedRepair(v, "has no token")
	w.must(os.Rename(w.token+".away", w.token))
	w.await("a new client", func() error { return writeSynced(dir+"/file", nil) })
	if took := time.Since(began); took < 5*time.Second {
		t.Errorf("two attempts to get a client came within %v", took)
	}
	w.wantFile(w.dataOf(v)+"/file", "")
	w.node.discard(v)
	w.wantNoLeftovers()
}

// A machine is silent until another takes the lock in one of its volumes. Only the files of that volume fail.
func TestFencedVolume(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	apps := w.newApplications(2)
	mounter := w.node.mounter()
	w.must(unix.Kill(mounter, unix.SIGSTOP))
	w.await("the end of the lease", apps[0].tryLock)
	w.must(unix.Kill(mounter, unix.SIGCONT))
	apps[0].reopen()
	apps[1].check()
	if w.node.mounter() != mounter {
		t.Error("the mounter has restarted")
	}
}

func TestUnreachableCluster(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	busy, idle := w.create(claim("busy", nil)), w.create(claim("idle", nil))
	// Another process has the file open, because each child of this one would wait for the node when it closes its copy.
	writer := exec.Command("sh", "-c", `exec timeout 120 tee /dev/stderr >"$0"`, w.node.mount(busy)+"/log")
	input, err1 := writer.StdinPipe()
	written, err2 := writer.StderrPipe()
	node, err3 := control.Holder(w.cluster.Nodes[0].Config.Data)
	w.must(err1, err2, err3, writer.Start())
	defer input.Close()
	write := func(b byte) { w.must(errorOf(input.Write([]byte{b})), errorOf(written.Read([]byte{0}))) }
	write('x')
	w.must(unix.Kill(node, unix.SIGSTOP))
	defer unix.Kill(node, unix.SIGCONT)
	write('y') // only now, or the node could make it durable unasked
	var calls sync.WaitGroup
	for _, call := range []func() error{
		func() error { return errorOf(w.controller.CreateVolume(w.Context(), claim("new", nil))) },
		func() error { return w.delete(idle) },
		func() error { return w.node.stage(idle, readWriteMany) },
	} {
		calls.Go(func() { w.wantCode(call(), codes.Unavailable, "; ") })
	}
	w.must(w.node.unpublish(busy, "pod"))
	w.wantCode(w.node.unstage(busy), codes.Unavailable, "stays mounted")
	if !slices.Contains(w.mounts(w.node.dir), w.node.staging(busy)) {
		t.Error("the volume is unmounted, although its last write may not be durable")
	}
	calls.Wait()
	w.must(unix.Kill(node, unix.SIGCONT), input.Close(), writer.Wait())
	w.await("the cluster", func() error { return w.node.unstage(busy) })
	w.wantFile(w.dataOf(busy)+"/log", "xy")
	w.await("the cluster", func() error { return w.delete(idle) })
	w.node.discard(busy, w.create(claim("new", nil)))
	w.wantNoLeftovers()
}

// The driver says what is wrong with its token, and takes a new one without a restart.
func TestToken(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	data := w.cluster.Nodes[0].Config.Data
	app, v := w.newApplications(1)[0], w.create(claim("later", nil))
	out, err := exec.Command(dfsBinary, "keys", "rotate", "--data", data).CombinedOutput()
	w.must(err, unless(strings.Contains(string(out), "dfs token create --issuer --path /kubernetes"), "it says %s", out))
	w.wantCode(w.node.stage(v, readWriteMany), codes.Unauthenticated, "replaced its keys", "--issuer", "Secret")
	w.write(w.token, w.dfs("token", "create", "--client", "--data", data))
	w.wantCode(w.node.stage(v, readWriteMany), codes.Unauthenticated, "not an issuer token")
	w.must(os.Remove(w.token))
	w.wantCode(w.node.stage(v, readWriteMany), codes.Unavailable, "no token")
	app.check()
	w.write(w.token, w.dfs("token", "create", "--issuer", "--path", w.top))
	w.node.mount(v)
	w.node.discard(v)

	// A second controller revokes the first, which comes back only when it is called.
	second := w.newPlugin("controller", "--endpoint", "second")
	w.must(errorOf(second.ListVolumes(w.Context(), &csi.ListVolumesRequest{})))
	w.await("the end of the first controller's mount", func() error {
		return unless(len(w.mounts(w.controller.dir)) == 0, "it is mounted")
	})
	w.await("the first controller", func() error {
		return errorOf(w.controller.CreateVolume(w.Context(), claim("last", nil)))
	})
}

// repeat makes a call again while the driver is unavailable, as Kubernetes does. After a crash of the mounter, the
// first calls of each new controller may report that loss.
func (w *world) repeat(name string, call func() error) {
	w.Helper()
	w.await(name, func() error {
		err := call()
		if code := status.Code(err); code != codes.OK && code != codes.Unavailable {
			w.Fatalf("%s, repeated: %v", name, err)
		}
		return err
	})
}

func (w *world) listVolumes() error {
	return errorOf(w.controller.ListVolumes(w.Context(), &csi.ListVolumesRequest{}))
}

// A sweep that has failed is repeated long before the next one is due.
func TestFailedSweep(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 1)
	w.must(w.listVolumes()) // the mount outlives this controller, so the next one starts without a token
	w.controller.kill()
	w.write(w.top+"/deleted/gone/data/file", "")
	w.must(os.Rename(w.token, w.token+".away"))
	w.controller.start()
	w.must(w.listVolumes())
	w.controller.awaitLog("failed to tidy up .*has no token")
	w.must(os.Rename(w.token+".away", w.token))
	w.await("the sweep", func() error { return unless(len(w.leftovers()) == 0, "%q", w.leftovers()) })
}

// Each call is interrupted by a crash at a random moment, and then repeated.
func TestCrashes(t *testing.T) {
	t.Parallel()
	w, random := newWorld(t, 1), testenv.Rand(t)
	source := w.create(claim("source", nil))
	for i := range 100 {
		w.write(filepath.Join(w.dataOf(source), fmt.Sprint(i%10), fmt.Sprint(i)), fmt.Sprint(i))
	}
	took := map[string]time.Duration{}
	step := func(name string, p *plugin, call func() error) {
		t.Helper()
		if limit, ok := took[name]; ok {
			result := make(chan error)
			go func() { result <- call() }()
			time.Sleep(time.Duration(random.Int64N(int64(limit))))
			_ = p.process.Process.Kill()
			if p == w.controller && random.IntN(2) == 0 { // as in the end of its container
				p.killMounter(true)
			}
			<-result
			p.kill()
			p.start()
		}
		began := time.Now()
		w.repeat(name, call)
		if _, ok := took[name]; !ok {
			took[name] = time.Since(began)
		} else {
			w.repeat("a list", w.listVolumes) // it mounts
		}
	}
	for round := range 1 + *crashRounds {
		req := claim(fmt.Sprint("clone-", round), fromVolume(source))
		v := &csi.Volume{VolumeId: req.Name}
		step("create", w.controller, func() error { return errorOf(w.controller.CreateVolume(t.Context(), req)) })
		step("attach", w.controller, func() error { return w.attach(v, "one", readWriteOnce) })
		step("stage", w.node, func() error { return w.node.stage(v, readWriteMany) })
		step("publish", w.node, func() error { return w.node.publish(v, "pod", false) })
		w.run(w.node.target(v, "pod"), "test $(find . -type f | wc -l) = 100 && test $(cat 9/99) = 99 && echo last >words")
		step("snapshot", w.controller, func() error {
			return errorOf(w.controller.CreateSnapshot(t.Context(),
				&csi.CreateSnapshotRequest{SourceVolumeId: v.VolumeId, Name: "snapshot-1"}))
		})
		step("unpublish", w.node, func() error { return w.node.unpublish(v, "pod") })
		step("unstage", w.node, func() error { return w.node.unstage(v) })
		step("detach", w.controller, func() error { return w.detach(v, "one") })
		w.wantFile(w.dataOf(v)+"/@snapshots/snapshot-1/words", "last\n")
		step("delete", w.controller, func() error { return w.delete(v) })
		step("delete the snapshot", w.controller, func() error { return w.deleteSnapshot(v.VolumeId + "/snapshot-1") })
		if left, err := os.ReadDir(w.dataOf(source) + "/@snapshots"); len(left) > 0 || err != nil {
			t.Errorf("the source has the snapshots %v, %v", left, err)
		}
		found := slices.DeleteFunc(w.leftovers(), func(s string) bool { return strings.HasSuffix(s, "/volumes/source") })
		if len(found) > 0 {
			t.Fatalf("round %d has left %q", round, found)
		}
	}

	t.Log("calls that are never repeated")
	w.controller.kill()
	w.write(w.top+"/creating/half/data/file", "")
	w.write(w.top+"/deleted/gone/data/file", "")
	w.must(os.Mkdir(w.dataOf(source)+"/@snapshots/clone-half", 0o755))
	w.controller.start()
	w.await("the sweep", func() error {
		w.repeat("a deletion", func() error { return w.delete(source) }) // the snapshot may keep the source at first
		return unless(len(w.leftovers()) == 0, "%q", w.leftovers())
	})
}
