package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// now returns the present as a time that lies strictly between the changes before and after the call.
func now() string {
	time.Sleep(5 * time.Millisecond)
	defer time.Sleep(5 * time.Millisecond)
	return time.Now().Format(time.RFC3339Nano)
}

func (w *world) attach(v *csi.Volume, machine string, c *csi.VolumeCapability) error {
	return errorOf(w.controller.ControllerPublishVolume(w.Context(),
		&csi.ControllerPublishVolumeRequest{VolumeId: v.VolumeId, NodeId: "machine/" + machine, VolumeCapability: c}))
}

func (w *world) detach(v *csi.Volume, machine string) error {
	return errorOf(w.controller.ControllerUnpublishVolume(w.Context(),
		&csi.ControllerUnpublishVolumeRequest{VolumeId: v.VolumeId, NodeId: "machine/" + machine}))
}

func (w *world) expand(v *csi.Volume, size int64) (int64, error) {
	reply, err := w.controller.ControllerExpandVolume(w.Context(), &csi.ControllerExpandVolumeRequest{
		VolumeId: v.VolumeId, CapacityRange: &csi.CapacityRange{RequiredBytes: size},
	})
	return reply.GetCapacityBytes(), err
}

// writeSynced is os.WriteFile with fsync.
func writeSynced(path string, data []byte) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	return errors.Join(errorOf(f.Write(data)), f.Sync(), f.Close())
}

func TestVolumes(t *testing.T) {
	t.Parallel()
	w := newWorld(t, 5)
	other := w.newPlugin("node", "--machine", "two")
	for name, test := range map[string]func(w *world, other *plugin){
		"sharing": testSharing, "exclusive": testExclusive, "size": testSize, "confinement": testConfinement,
		"history": testHistory, "shared data": testSharedData, "clones": testClones,
		"short retention": testShortRetention, "purged files": testPurgedFiles,
		"deletion": testDeletion, "deep tree": testDeepTree, "bad input": testBadInput,
		"outer quota": testOuterQuota,
	} {
		t.Run(name, func(t *testing.T) {
			w := *w
			controller, node, other := *w.controller, *w.node, *other
			w.TB, w.controller, w.node, node.w, other.w = t, &controller, &node, &w, &w
			test(&w, &other)
			w.wantNoLeftovers()
		})
	}
}

func testSharing(w *world, other *plugin) {
	v := w.create(claim("shared", nil))
	here := w.node.mount(v)
	w.must(w.node.publish(v, "reader", true))
	w.must(other.stage(v, readOnlyMany), other.publishAs(v, "pod", readOnlyMany, false))
	w.must(w.node.publishAs(v, "second", readOnlyMany, false)) // another PersistentVolume with the same handle
	w.wantCode(other.publish(v, "writer", false), codes.FailedPrecondition, "mounted read-only", "start the writer first")
	w.run(here, "setpriv --reuid 1000 --regid 1000 --clear-groups sh -c 'echo any user >file'")
	for _, dir := range []string{w.node.target(v, "reader"), w.node.target(v, "second"), other.target(v, "pod")} {
		w.wantFile(dir+"/file", "any user\n")
		if err := os.Remove(dir + "/file"); !errors.Is(err, unix.EROFS) {
			w.Errorf("removing a file in %s: %v", dir, err)
		}
	}
	if list := w.dfs("client", "list", "--data", w.cluster.Nodes[0].Config.Data); !strings.Contains(list,
		"read-only /kubernetes/volumes/shared/data") {
		w.Errorf("the nodes do not enforce ReadOnlyMany:\n%s", list)
	}
	w.wantCode(w.node.publish(v, "reader", false), codes.AlreadyExists)
	w.wantCode(other.stage(v, readWriteMany), codes.AlreadyExists)
	w.must(w.node.unpublish(v, "reader"), w.node.unpublish(v, "second"), other.unpublish(v, "pod"), other.unstage(v))
	w.wantCode(other.publish(v, "pod", false), codes.FailedPrecondition, "not staged")

	// The kubelet passes only the first access mode of a claim.
	both := claim("shared", nil)
	both.VolumeCapabilities = []*csi.VolumeCapability{readOnlyMany, readWriteMany}
	v = w.create(both)
	w.must(other.stage(v, readOnlyMany), other.publishAs(v, "pod", readOnlyMany, false),
		os.Remove(other.target(v, "pod")+"/file"), other.unpublish(v, "pod"))

	// Another mount namespace may keep a copy of the mount. The mounter must let go of it all the same.
	copied, err := os.OpenRoot(other.staging(v))
	w.must(err, other.unstage(v))
	if _, err := copied.Stat("any"); !errors.Is(err, unix.ENOTCONN) {
		w.Errorf("using a volume that is unstaged: %v", err)
	}
	copied.Close()
	w.node.discard(v)
}

// A machine from which a volume was taken cannot write to it, and does not get it back by itself.
func testExclusive(w *world, other *plugin) {
	v, bystander := w.create(claim("exclusive", nil)), w.create(claim("bystander", nil))
	attached, err := w.controller.ControllerPublishVolume(w.Context(),
		&csi.ControllerPublishVolumeRequest{VolumeId: v.VolumeId, NodeId: "machine/one", VolumeCapability: readWriteOnce})
	w.must(err, w.attach(v, "one", readWriteOnce))
	w.wantCode(w.attach(v, "two", readWriteOnce), codes.FailedPrecondition, "in use on one")
	first, err1 := os.Create(w.node.mount(v) + "/db")
	unaffected, err2 := os.Create(w.node.mount(bystander) + "/file")
	w.must(err1, err2, errorOf(first.WriteString("first")), first.Sync(), unix.Flock(int(first.Fd()), unix.LOCK_EX))

	w.must(w.detach(v, "one"), w.attach(v, "two", readWriteOnce))
	second, err := os.Open(other.mount(v) + "/db")
	w.must(err, unix.Flock(int(second.Fd()), unix.LOCK_EX|unix.LOCK_NB), second.Close())
	if errors.Join(errorOf(first.WriteString(" again")), first.Sync(), first.Close()) == nil {
		w.Error("the first machine has written")
	}
	w.node.awaitFailedRepair(v, "was taken from this machine")
	if writeSynced(w.node.target(v, "pod")+"/new", nil) == nil {
		w.Error("the pod on the first machine has created a file")
	}
	w.wantFile(other.target(v, "pod")+"/db", "first")
	w.must(errorOf(unaffected.WriteString("x")), unaffected.Sync(), unaffected.Close())

	// Nor does a call that was delayed until now give it back.
	w.wantCode(errorOf(w.node.NodeStageVolume(w.Context(), &csi.NodeStageVolumeRequest{
		VolumeId: v.VolumeId, StagingTargetPath: w.node.staging(v), VolumeCapability: readWriteOnce,
		PublishContext: attached.PublishContext,
	})), codes.FailedPrecondition, "taken from this machine")

	// The volume returns before the kubelet has unstaged it.
	w.must(other.unpublish(v, "pod"), other.unstage(v), w.detach(v, "two"), w.attach(v, "one", readWriteOnce))
	w.must(w.node.unpublish(v, "pod"), w.node.publish(v, "pod", false), writeSynced(w.node.target(v, "pod")+"/new", nil))

	// It returns before the revoked client knows that it was gone. Repair gives the existing pod a new one.
	mounter := w.node.mounter()
	w.must(unix.Kill(mounter, unix.SIGSTOP))
	w.must(errors.Join(w.detach(v, "one"), w.attach(v, "one", readWriteOnce), unix.Kill(mounter, unix.SIGCONT)))
	w.await("a new client", func() error { return writeSynced(w.node.target(v, "pod")+"/newer", nil) })

	// After a reboot, the kubelet may have nothing left of a volume.
	w.must(w.node.unpublish(v, "pod"), w.detach(v, "one"))
	w.await("the removal of its credentials", func() error {
		_ = os.Remove(w.node.staging(v)) // once the revoked client has unmounted
		return unless(errorOf(os.Stat(filepath.Join(w.node.state(), "clients", v.VolumeId))) != nil, "they exist")
	})
	w.node.discard(v, bystander)
}

func testSize(w *world, _ *plugin) {
	req := claim("size", nil)
	req.CapacityRange.RequiredBytes = 4 << 20
	v := w.create(req)
	dir := w.node.mount(v)
	stats := func(total, used int64) func() error {
		return func() error {
			reply, err := w.node.NodeGetVolumeStats(w.Context(),
				&csi.NodeGetVolumeStatsRequest{VolumeId: v.VolumeId, VolumePath: dir})
			w.must(err)
			u := reply.Usage[0]
			return unless(u.Total == total && u.Used == used && u.Available == total-used, "the usage is %v", u)
		}
	}
	w.must(writeSynced(dir+"/a", make([]byte, 3<<20)))
	w.await("the statistics", stats(4<<20, 3<<20))
	if err := writeSynced(dir+"/b", make([]byte, 8<<20)); !errors.Is(err, unix.EDQUOT) {
		w.Errorf("writing beyond the size: %v", err)
	}
	for _, step := range [][2]int64{{16 << 20, 16 << 20}, {32 << 20, 32 << 20}, {16 << 20, 32 << 20}} {
		if size, err := w.expand(v, step[0]); size != step[1] || err != nil {
			w.Errorf("expanding to %d: %d, %v", step[0], size, err)
		}
	}
	w.wantCode(errorOf(w.expand(v, 4<<20)), codes.OutOfRange, "cannot shrink", "smaller claim")
	w.await("room", func() error { return writeSynced(dir+"/b", make([]byte, 8<<20)) })
	w.await("the statistics", stats(32<<20, 11<<20))
	w.create(req) // a repetition that comes late

	small := claim("too-small", fromVolume(v))
	small.CapacityRange.RequiredBytes = 4 << 20
	w.wantCode(errorOf(w.controller.CreateVolume(w.Context(), small)), codes.OutOfRange, "larger claim")
	small.CapacityRange = nil
	copied := w.create(small)
	if copied.CapacityBytes != 32<<20 {
		w.Errorf("a clone without a size has %d bytes", copied.CapacityBytes)
	}

	// A volume may hold more than its size, and so may its copy.
	w.dfs("quota", "set", filepath.Dir(w.dataOf(v)), "--size", "10MiB")
	overfull := w.create(&csi.CreateVolumeRequest{
		Name: "overfull", VolumeCapabilities: req.VolumeCapabilities, VolumeContentSource: fromVolume(v),
	})
	w.run(w.node.mount(overfull),
		"test $(cat a b | wc -c) = $((11 << 20)) && test $(df -k --output=size . | tail -1) = 10240")

	// What the cluster has no room for is not available, but not used either. Nor do the files of other volumes count.
	w.must(errorOf(w.expand(v, 1<<60)))
	w.await("the statistics of a volume that is larger than the cluster", func() error {
		reply, err := w.node.NodeGetVolumeStats(w.Context(),
			&csi.NodeGetVolumeStatsRequest{VolumeId: v.VolumeId, VolumePath: dir})
		w.must(err)
		bytes, files := reply.Usage[0], reply.Usage[1] // a, b, the root and the directory of the quota
		return unless(bytes.Total == 1<<60 && bytes.Used == 11<<20 && bytes.Available < 1<<59 && files.Used == 4,
			"the usage is %v", reply)
	})
	w.node.discard(v, copied, overfull)
}

// A quota on the directory of all volumes limits their sum, although no volume's client sees the others.
func testOuterQuota(w *world, _ *plugin) {
	first := w.create(claim("first-of-two", nil))
	all := filepath.Dir(filepath.Dir(w.dataOf(first)))
	w.dfs("quota", "set", all, "--size", "3MiB")
	second := w.create(claim("second-of-two", nil))
	w.run(w.node.mount(first), "head -c 2M /dev/zero >a && sync -f a")
	dir := w.node.mount(second)
	w.run(dir, "test $(df -k --output=size,avail . | tail -1 | tr -s ' ' _) = _3072_1024")
	if err := writeSynced(dir+"/b", make([]byte, 2<<20)); !errors.Is(err, unix.EDQUOT) {
		w.Errorf("writing beyond the outer limit: %v", err)
	}
	w.wantCode(errorOf(w.controller.CreateVolume(w.Context(), claim("copy", fromVolume(first)))), codes.ResourceExhausted)
	w.node.discard(first, second)
	w.dfs("quota", "remove", all)
}

func testConfinement(w *world, _ *plugin) {
	secret, v := w.create(claim("secret-volume", nil, "retention", "1h")), w.create(claim("curious", nil))
	w.run(w.node.mount(secret), "echo a >secret-file && echo b >secret-file && mkdir @snapshots/secret-own")
	theirs, ours := w.snapshot(secret, "snapshot-secret"), w.snapshot(v, "snapshot-ours")
	dir := w.node.mount(v)
	seen := w.run(dir, `touch file; exec 2>&1
		ls -aR . @snapshots @history @t=-0s/.. @t=-0s/../volumes @snapshots/snapshot-ours/..  | sed '/^\/mnt\/\.\./d'
		for command in status du quota retention 'snapshot list --recursive' log lost 'purge --status'; do
			dfs $command; dfs $command --json
		done; true`)
	if strings.Contains(seen, "secret") || !strings.Contains(seen, "snapshot-ours") {
		w.Errorf("a pod has seen:\n%s", seen)
	}
	for script, refusal := range map[string]string{
		"ls @t=snapshot-secret":                    "No such file",
		"ls @t=secret-own":                         "No such file",
		"rmdir @snapshots/snapshot-ours":           "not permitted",
		"mv @snapshots/snapshot-ours @snapshots/x": "not permitted",
		"dfs quota set . --size 1TiB":              "cannot change quotas",
		"mkdir d && dfs quota set d --size 1TiB":   "cannot change quotas",
		"dfs retention set . --keep none --yes":    "StorageClass",
		"dfs purge --yes file":                     "on a node",
	} {
		if out := w.run(dir, "! { "+script+"; }"); !strings.Contains(out, refusal) {
			w.Errorf("%s: %s", script, out)
		}
	}
	w.must(w.deleteSnapshot(theirs), w.deleteSnapshot(ours))
	w.node.discard(secret, v)
}

func testHistory(w *world, _ *plugin) {
	v, hidden := w.create(claim("visible", nil)), w.create(claim("hidden", nil, "history", "off"))
	w.run(w.node.mount(v), `set -ex
		echo one >file; sleep 0.01; t=$(date +%s.%N); sleep 0.01; echo two >file
		test "$(cat @t=$t/file)" = one
		test "$(dfs log file | grep -c root)" = 2
		dfs restore --at $t file; test "$(cat file)" = one
		rm file; dfs restore file; test "$(cat file)" = one`)
	w.run(w.node.mount(hidden), "echo one >file && ! ls @t=-0s && ! ls @snapshots && ! dfs log file")
	w.node.discard(v, hidden)
}

func testClones(w *world, _ *plugin) {
	early := now()
	v := w.create(claim("source", nil))
	dir := w.node.mount(v)
	const describe = `find . -printf '%p %y %m %U:%G %n %l\n' | sort; getfattr -d d/file; cat d/file`
	w.run(dir, `mkdir d && echo first >d/file && ln d/file link && ln -s /etc/hostname symlink && mkfifo fifo &&
		setfattr -n user.a -v b d/file && chown 7:8 d . && chmod 2770 .`)
	want := map[string]string{"at-time": w.run(dir, describe)}
	at := now()
	want["of-snapshot"] = w.run(dir, "echo second >d/file; rm fifo; "+describe)
	snapshot := w.snapshot(v, "any name")
	want["of-volume"] = w.run(dir, "echo third >d/file; touch unsynced; "+describe)
	clones := []*csi.Volume{
		w.create(claim("of-volume", fromVolume(v))), w.create(claim("at-time", fromVolume(v), "at", at)),
	}
	w.run(dir, "test $(ls @snapshots | wc -l) = 1")
	for _, bad := range []string{early, "2001-01-01", "2200-01-01", "yesterday at tea"} {
		err := errorOf(w.controller.CreateVolume(w.Context(), claim("bad", fromVolume(v), "at", bad)))
		w.wantCode(err, codes.InvalidArgument, "create the claim again")
		if bad == "2001-01-01" {
			w.wantCode(err, codes.InvalidArgument, "the nearest retained moment is")
		}
	}
	w.wantCode(errorOf(w.controller.CreateVolume(w.Context(), claim("at-time", fromVolume(v), "at", now()))),
		codes.AlreadyExists)

	w.node.discard(v) // its snapshot stays
	clones = append(clones, w.create(claim("of-snapshot", fromSnapshot(snapshot))))
	w.wantCode(errorOf(w.controller.CreateVolume(w.Context(), claim("bad", fromVolume(v)))), codes.NotFound)
	w.must(w.deleteSnapshot(snapshot))
	w.wantCode(errorOf(w.controller.CreateVolume(w.Context(), claim("bad", fromSnapshot(snapshot)))), codes.NotFound)
	for _, clone := range clones {
		if got := w.run(w.node.mount(clone), describe); got != want[clone.VolumeId] {
			w.Errorf("%s has\n%s\nwant\n%s", clone.VolumeId, got, want[clone.VolumeId])
		}
	}
	w.node.discard(clones...)
}

// The bytes of a clone do not pass through the controller, although five nodes spread files over several groups.
func testSharedData(w *world, _ *plugin) {
	const files, size = 32, 1 << 20
	v := w.create(claim("large", nil))
	w.fill(w.node.mount(v), files, size)
	read := func() (bytes int) {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", w.controller.mounter()))
		w.must(err, errorOf(fmt.Sscanf(string(text), "rchar: %d", &bytes)))
		return bytes
	}
	at, before := now(), read()
	present, past := w.create(claim("present", fromVolume(v))), w.create(claim("past", fromVolume(v), "at", at))
	if n := read() - before; n > files*size/4 {
		w.Errorf("the controller has read %d bytes", n)
	}
	for _, clone := range []*csi.Volume{present, past} {
		w.must(exec.Command("diff", "-r", w.dataOf(v), w.dataOf(clone)).Run())
	}
	w.node.discard(v, present, past)
}

// A clone is complete or refused, whatever a rule has discarded.
func testShortRetention(w *world, _ *plugin) {
	none, partly := w.create(claim("none", nil, "retention", "none")), w.create(claim("partly", nil))
	w.run(w.node.mount(partly), "mkdir cache && echo old >cache/file")
	w.dfs("retention", "set", w.dataOf(partly)+"/cache", "--keep", "none", "--yes")
	w.run(w.node.mount(none), "mkdir cache && echo old >cache/file")
	at := now()
	snapshot := w.snapshot(none, "snapshot-1")
	for _, v := range []*csi.Volume{none, partly} {
		w.run(w.node.target(v, "pod"), "echo new >cache/file")
	}
	for _, v := range []*csi.Volume{none, partly} {
		w.await("the rule", func() error {
			reply, err := w.controller.CreateVolume(w.Context(), claim("late", fromVolume(v), "at", at))
			if err == nil {
				w.wantFile(w.dataOf(reply.Volume)+"/cache/file", "old\n")
				return fmt.Errorf("the clone of %s succeeds; %v", v.VolumeId, w.delete(reply.Volume))
			}
			w.wantCode(err, codes.InvalidArgument, "discarded")
			if strings.Contains(err.Error(), "--") {
				w.Errorf("the event would name a flag that a claim cannot pass: %v", err)
			}
			return nil
		})
	}
	old, current := w.create(claim("old", fromSnapshot(snapshot))), w.create(claim("current", fromVolume(none)))
	w.wantFile(w.dataOf(old)+"/cache/file", "old\n")
	w.wantFile(w.dataOf(current)+"/cache/file", "new\n")
	w.must(w.deleteSnapshot(snapshot))
	w.node.discard(none, partly, old, current)
}

// A copy lacks purged files only if its claim says so.
func testPurgedFiles(w *world, _ *plugin) {
	v := w.create(claim("purged", nil))
	w.write(w.dataOf(v)+"/kept", "kept")
	w.write(w.dataOf(v)+"/erased", "erased")
	at, snapshot := now(), w.snapshot(v, "snapshot-1")
	w.dfs("purge", "--yes", w.dataOf(v)+"/erased")
	for _, req := range []*csi.CreateVolumeRequest{
		claim("of-snapshot", fromSnapshot(snapshot)), claim("at-time", fromVolume(v), "at", at),
	} {
		w.wantCode(errorOf(w.controller.CreateVolume(w.Context(), req)), codes.InvalidArgument, "csi.dfs/skipPurged=true")
		req.Parameters["skipPurged"] = "true"
		partial := w.create(req)
		w.run(w.node.mount(partial), `test "$(ls)" = kept`)
		w.node.discard(partial)
	}
	w.must(w.deleteSnapshot(snapshot), w.delete(v))
}

// Nothing that a pod does keeps its volume from being deleted.
func testDeletion(w *world, _ *plugin) {
	v := w.create(claim("stubborn", nil))
	dir := w.node.mount(v)
	w.run(dir, `mkdir deep deep/@snapshots/far; long=$(printf %0250d 0)
		for i in $(seq 20); do mkdir next && mv deep next/$long && mv next deep || exit; done
		mkdir -p a/b && echo text >a/b/file && mkdir a/@snapshots/own @snapshots/snapshot-own &&
		ln -s ../../.. a/up && mkfifo a/fifo && chmod 0 a/b && chattr +i a/b/file a && chattr +a .`)
	before := now()
	snapshot := w.snapshot(v, "snapshot-kept")
	w.must(w.attach(v, "one", readWriteMany), w.delete(v))
	if writeSynced(dir+"/late", nil) == nil || errorOf(os.ReadFile(dir+"/@t="+before+"/a/b/file")) == nil {
		w.Error("a pod still has access")
	}
	w.wantFile(filepath.Join(w.top, "@t="+before, "volumes/stubborn/data/a/b/file"), "text\n")
	if left, _ := filepath.Glob(w.top + "/deleted/*/data/*"); len(left) > 0 {
		w.Errorf("the deleted volume still has %s", left)
	}
	w.await("the end of the revoked client", func() error {
		err := w.node.stage(v, readWriteMany)
		return unless(status.Code(err) == codes.NotFound, "staging the volume: %v", err)
	})
	w.wantCode(errorOf(w.controller.CreateVolume(w.Context(), claim("stubborn", nil))), codes.AlreadyExists)
	w.must(w.deleteSnapshot(snapshot))
	w.node.discard(v)
}

// A tree can have more levels than the controller has descriptors. Its deletion leaves a snapshot of it intact.
func testDeepTree(w *world, _ *plugin) {
	const descriptors = 100
	v := w.create(claim("deep", nil, "retention", "none"))
	bottom := strings.Repeat("d/", descriptors+20)
	w.run(w.node.mount(v), "mkdir -p "+bottom+"@snapshots/own && echo text >"+bottom+"file && chattr -R +i d")
	snapshot := w.snapshot(v, "snapshot-deep")

	var limit unix.Rlimit
	controller := w.controller.process.Process.Pid
	w.must(unix.Prlimit(controller, unix.RLIMIT_NOFILE, nil, &limit))
	w.must(unix.Prlimit(controller, unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: descriptors, Max: limit.Max}, nil))
	defer unix.Prlimit(controller, unix.RLIMIT_NOFILE, &limit, nil)
	w.node.discard(v)
	if left, _ := filepath.Glob(w.top + "/deleted/deep/data/*"); len(left) > 0 {
		w.Errorf("the deleted volume still has %s", left)
	}
	restored := w.create(claim("restored", fromSnapshot(snapshot)))
	w.wantFile(w.dataOf(restored)+"/"+bottom+"file", "text\n")
	w.must(w.deleteSnapshot(snapshot), w.delete(restored))
}

func testBadInput(w *world, _ *plugin) {
	with := func(c *csi.VolumeCapability) *csi.CreateVolumeRequest {
		req := claim("bad", nil)
		req.VolumeCapabilities = append(req.VolumeCapabilities, c)
		return req
	}
	block := &csi.VolumeCapability{AccessMode: readWriteOnce.AccessMode, AccessType: &csi.VolumeCapability_Block{
		Block: &csi.VolumeCapability_BlockVolume{},
	}}
	for advice, req := range map[string]*csi.CreateVolumeRequest{
		"they are retention, history": claim("bad", nil, "replicas", "2"),
		"write 6min":                  claim("bad", nil, "retention", "6m"),
		`"on", "root" and "off"`:      claim("bad", nil, "history", "false"),
		"such as 384MiB":              claim("bad", nil, "historyBudget", "much"),
		"as its dataSource":           claim("bad", nil, "at", "-1h"),
		"volumeMode: Filesystem":      with(block),
		"dfs mount --help":            with(capability(readWriteOnce.AccessMode.Mode, "nfsvers=4")),
		"set the parameter history":   with(capability(readWriteOnce.AccessMode.Mode, "noatime,history=on")),
	} {
		w.wantCode(errorOf(w.controller.CreateVolume(w.Context(), req)), codes.InvalidArgument, advice)
	}
	// IDs come from objects that a user may write.
	v := w.create(claim("victim", nil))
	for _, id := range []string{"..", ".", "../volumes", "victim/data", "_controller"} {
		w.must(w.delete(&csi.Volume{VolumeId: id}), w.deleteSnapshot(id+"/x"), w.node.unstage(&csi.Volume{VolumeId: id}))
		w.wantCode(w.node.stage(&csi.Volume{VolumeId: id}, readWriteMany), codes.NotFound)
	}
	w.wantCode(w.attach(v, "../x", readWriteMany), codes.NotFound)
	w.must(errorOf(os.Stat(w.dataOf(v))), w.delete(v))
}
