package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"dfs/internal/api/control"
	"dfs/internal/cli/devcluster"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/linux/watchdog"
	"dfs/internal/rpc"
	"dfs/tests/program"
	"dfs/tests/testenv"
)

// These tests run the plugins as processes against a real cluster, with TLS, and play the part of Kubernetes.

var dfsBinary string

// TestMain makes the test binary serve as dfs-csi when it is called by that name.
func TestMain(m *testing.M) {
	if name := filepath.Base(os.Args[0]); name == "dfs-csi" || name == watchdog.Name {
		main()
		return
	}
	os.Exit(program.Run(func(path string) int {
		dfsBinary = path
		return m.Run()
	}))
}

// A world is a cluster with a controller and the node plugin of one machine.
type world struct {
	testing.TB
	dir     string
	cluster *devcluster.Cluster
	top     string // the driver's directory, in the mount of the first node
	token   string // the file

	controller *plugin
	node       *plugin
}

// newWorld starts a world.
func newWorld(t testing.TB, nodes int) *world {
	if os.Geteuid() != 0 || mountpoint.CheckFUSE("/dev/fuse") != nil {
		testenv.Unavailable(t, "the driver needs root and /dev/fuse")
	}
	dir, err := os.MkdirTemp("", "csi") // short, for the sockets
	w := &world{TB: t, dir: dir, token: filepath.Join(dir, "token")}
	w.must(err)
	t.Cleanup(w.close)
	w.must(os.Chmod(dir, 0o755), os.Mkdir(w.path("cluster"), 0o755))
	w.cluster, err = devcluster.Deploy(t.Context(), dfsBinary, w.path("cluster"), devcluster.Options{Nodes: nodes})
	w.must(err)
	w.top = filepath.Join(w.cluster.Nodes[0].Config.Mount, "kubernetes")
	w.must(os.Mkdir(w.top, 0o755))
	w.write(w.token, w.dfs("token", "create", "--issuer", "--path", w.top))
	w.controller, w.node = w.newPlugin("controller"), w.newPlugin("node", "--machine", "one")
	return w
}

func (w *world) path(names ...string) string { return filepath.Join(w.dir, filepath.Join(names...)) }

// close removes the mounts and processes of a world, in whatever state they are.
func (w *world) close() {
	if w.cluster != nil {
		_, err := w.cluster.Stop(w.cluster.All())
		if err = errors.Join(err, w.cluster.Close()); err != nil {
			w.Error(err)
		}
	}
	for _, m := range w.mounts(w.dir) {
		_ = unix.Unmount(m, unix.MNT_DETACH|unix.MNT_FORCE)
	}
	if err := os.RemoveAll(w.dir); err != nil {
		w.Error(err)
	}
}

// mounts returns the mount points below a directory.
func (w *world) mounts(dir string) (paths []string) {
	all, _ := mountpoint.List()
	for _, m := range all {
		if strings.HasPrefix(m.Path, dir+"/") {
			paths = append(paths, m.Path)
		}
	}
	return paths
}

func (w *world) must(errs ...error) {
	w.Helper()
	if err := errors.Join(errs...); err != nil {
		w.Fatal(err)
	}
}

// wantCode checks the code of an error, and that its text has some words.
func (w *world) wantCode(err error, code codes.Code, words ...string) {
	w.Helper()
	lacks := func(word string) bool { return !strings.Contains(fmt.Sprint(err), word) }
	if status.Code(err) != code || slices.ContainsFunc(words, lacks) {
		w.Errorf("got %v, want %v with %q", err, code, words)
	}
}

// await repeats check until it succeeds.
func (w *world) await(what string, check func() error) {
	w.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
		if err := check(); err == nil {
			return
		} else if time.Now().After(deadline) {
			w.Fatalf("waiting for %s: %v", what, err)
		}
	}
}

func (w *world) write(path, text string) {
	w.Helper()
	w.must(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o644))
}

func (w *world) wantFile(path, want string) {
	w.Helper()
	if got, err := os.ReadFile(path); string(got) != want || err != nil {
		w.Errorf("%s has %q, %v; want %q", path, got, err, want)
	}
}

// dfs runs a command that must succeed.
func (w *world) dfs(args ...string) string {
	w.Helper()
	cmd := exec.Command(dfsBinary, args...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		w.Fatalf("dfs %s: %v\n%s", strings.Join(args, " "), err, &stderr)
	}
	return string(out)
}

// inPod returns a shell command that sees a volume at /mnt and no other mount of dfs, in its own PID namespace.
func (w *world) inPod(target, script string) *exec.Cmd {
	// umount fails for a mount whose directory another test has just removed, so only its effect is checked.
	const enter = `others() { findmnt -rn -t fuse.dfs,fuseblk.dfs -o TARGET | grep -vx /mnt; }; dfs() { "$DFS" "$@"; }
		mount --make-rprivate / && mount --bind "$1" /mnt && mount -t proc proc /proc || exit
		others | xargs umount -l -c 2>/dev/null
		! others | grep -F "$2/" && cd /mnt && `
	cmd := exec.Command("sh", "-c", enter+"{ "+script+"\n}", "sh", target, w.dir)
	cmd.Env = append(os.Environ(), "DFS="+dfsBinary)
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNS | unix.CLONE_NEWPID}
	return cmd
}

// run runs a script in a pod, where it must succeed, and returns its output.
func (w *world) run(target, script string) string {
	w.Helper()
	out, err := w.inPod(target, script).CombinedOutput()
	if err != nil {
		w.Fatalf("%s: %v\n%s", script, err, out)
	}
	return string(out)
}

// A plugin is a process of dfs-csi, with the clients of its services.
type plugin struct {
	csi.ControllerClient
	csi.NodeClient
	w       *world
	dir     string
	program string
	args    []string
	process *exec.Cmd
	conn    *grpc.ClientConn
}

func (w *world) newPlugin(args ...string) *plugin {
	dir := w.path(args[len(args)-1])
	self, err := os.Executable()
	p := &plugin{w: w, dir: dir, program: cmp.Or(*built, self)}
	p.args = append(args, "--endpoint", p.endpoint(), "--token-file", w.token, "--state", p.state())
	w.must(err, os.Mkdir(dir, 0o755))
	w.Cleanup(func() {
		p.kill()
		p.killMounter(true)
		if w.Failed() {
			log, _ := os.ReadFile(filepath.Join(dir, "log"))
			w.Logf("the end of the log of %s:\n%s", args, log[max(len(log)-6000, 0):])
		}
	})
	p.start()
	return p
}

func (p *plugin) endpoint() string { return "unix://" + filepath.Join(p.dir, "csi.sock") }
func (p *plugin) state() string    { return filepath.Join(p.dir, "state") }

func (p *plugin) start() {
	log, err := os.OpenFile(filepath.Join(p.dir, "log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	p.w.must(err)
	defer log.Close()
	p.process = &exec.Cmd{
		Path: p.program, Args: append([]string{"dfs-csi"}, p.args...), Stderr: log,
		Env: append(os.Environ(), "KUBERNETES_SERVICE_HOST="), // even if the tests run in a pod
	}
	p.w.must(p.process.Start())
	p.w.await("the plugin", func() error {
		if p.conn, err = grpc.NewClient(p.endpoint(), grpc.WithTransportCredentials(insecure.NewCredentials())); err == nil {
			if _, err = csi.NewIdentityClient(p.conn).Probe(p.w.Context(), &csi.ProbeRequest{}); err != nil {
				p.conn.Close() // it would wait a second before it dials again
			}
		}
		return err
	})
	p.ControllerClient, p.NodeClient = csi.NewControllerClient(p.conn), csi.NewNodeClient(p.conn)
}

func (p *plugin) kill() {
	_ = p.process.Process.Kill()
	_ = p.process.Wait()
	if p.conn != nil {
		p.conn.Close()
	}
}

// awaitFailedRepair waits until the plugin logs that it could not repair the mount of v, for a reason.
func (p *plugin) awaitFailedRepair(v *csi.Volume, reason string) {
	p.w.Helper()
	p.awaitLog(`failed to repair a mount" volume=` + v.VolumeId + ` .*` + reason)
}

// awaitLog waits until the log of the plugin matches a regular expression.
func (p *plugin) awaitLog(pattern string) {
	p.w.Helper()
	line := regexp.MustCompile(pattern)
	p.w.await("a line in the log", func() error {
		log, err := os.ReadFile(filepath.Join(p.dir, "log"))
		return errors.Join(err, unless(line.Match(log), "none matches %q", pattern))
	})
}

// mounter returns the process ID of the plugin's mounter, or 0.
func (p *plugin) mounter() int {
	pid, _ := control.Holder(p.state())
	return pid
}

// killMounter kills the mounter, if it runs, and waits until it is gone.
func (p *plugin) killMounter(withKeeper bool) {
	pid := p.mounter()
	if pid == 0 {
		return
	}
	if withKeeper {
		_ = unix.Kill(parentOf(pid), unix.SIGKILL)
	}
	_ = unix.Kill(pid, unix.SIGKILL)
	p.w.await("the end of the mounter", func() error { return unless(p.mounter() != pid, "it runs") })
}

func parentOf(pid int) (parent int) {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, rest, _ := strings.Cut(string(text), "\nPPid:")
	if _, err := fmt.Sscan(rest, &parent); err != nil || parent <= 1 {
		return pid // kill(2) gives 0 another meaning
	}
	return parent
}

// unless returns an error if ok is false.
func unless(ok bool, format string, args ...any) error {
	if ok {
		return nil
	}
	return fmt.Errorf(format, args...)
}

func capability(mode csi.VolumeCapability_AccessMode_Mode, flags ...string) *csi.VolumeCapability {
	return &csi.VolumeCapability{
		AccessMode: &csi.VolumeCapability_AccessMode{Mode: mode},
		AccessType: &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{MountFlags: flags}},
	}
}

var (
	readWriteMany = capability(csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER)
	readWriteOnce = capability(csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER)
	readOnlyMany  = capability(csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY)
)

// claim returns the request for a volume of 64 MiB. parameters are pairs of a key and a value.
func claim(name string, source *csi.VolumeContentSource, parameters ...string) *csi.CreateVolumeRequest {
	req := &csi.CreateVolumeRequest{
		Name: name, CapacityRange: &csi.CapacityRange{RequiredBytes: 64 << 20}, Parameters: map[string]string{},
		VolumeCapabilities: []*csi.VolumeCapability{readWriteMany}, VolumeContentSource: source,
	}
	for pair := range slices.Chunk(parameters, 2) {
		req.Parameters[pair[0]] = pair[1]
	}
	return req
}

func fromVolume(v *csi.Volume) *csi.VolumeContentSource {
	return &csi.VolumeContentSource{
		Type: &csi.VolumeContentSource_Volume{Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: v.VolumeId}},
	}
}

func fromSnapshot(id string) *csi.VolumeContentSource {
	return &csi.VolumeContentSource{
		Type: &csi.VolumeContentSource_Snapshot{Snapshot: &csi.VolumeContentSource_SnapshotSource{SnapshotId: id}},
	}
}

// errorOf returns the error of a call.
func errorOf[T any](_ T, err error) error { return err }

func (w *world) create(req *csi.CreateVolumeRequest) *csi.Volume {
	w.Helper()
	reply, err := w.controller.CreateVolume(w.Context(), req)
	w.must(err)
	return reply.Volume
}

func (w *world) delete(v *csi.Volume) error {
	return errorOf(w.controller.DeleteVolume(w.Context(), &csi.DeleteVolumeRequest{VolumeId: v.VolumeId}))
}

func (w *world) snapshot(v *csi.Volume, name string) string {
	w.Helper()
	reply, err := w.controller.CreateSnapshot(w.Context(),
		&csi.CreateSnapshotRequest{SourceVolumeId: v.VolumeId, Name: name})
	w.must(err)
	return reply.Snapshot.SnapshotId
}

func (w *world) deleteSnapshot(id string) error {
	return errorOf(w.controller.DeleteSnapshot(w.Context(), &csi.DeleteSnapshotRequest{SnapshotId: id}))
}

// dataOf returns the root of a volume in the mount of a node.
func (w *world) dataOf(v *csi.Volume) string {
	return filepath.Join(w.top, "volumes", v.VolumeId, "data")
}

func (p *plugin) staging(v *csi.Volume) string {
	return filepath.Join(p.dir, "kubelet", v.VolumeId, "staging")
}

func (p *plugin) target(v *csi.Volume, pod string) string {
	return filepath.Join(p.dir, "kubelet", v.VolumeId, pod)
}

func (p *plugin) stage(v *csi.Volume, c *csi.VolumeCapability) error {
	return errorOf(p.NodeStageVolume(p.w.Context(), &csi.NodeStageVolumeRequest{
		VolumeId: v.VolumeId, StagingTargetPath: p.staging(v), VolumeCapability: c, VolumeContext: v.VolumeContext,
	}))
}

func (p *plugin) unstage(v *csi.Volume) error {
	return errorOf(p.NodeUnstageVolume(p.w.Context(),
		&csi.NodeUnstageVolumeRequest{VolumeId: v.VolumeId, StagingTargetPath: p.staging(v)}))
}

func (p *plugin) publish(v *csi.Volume, pod string, readOnly bool) error {
	return p.publishAs(v, pod, readWriteMany, readOnly)
}

func (p *plugin) publishAs(v *csi.Volume, pod string, c *csi.VolumeCapability, readOnly bool) error {
	return errorOf(p.NodePublishVolume(p.w.Context(), &csi.NodePublishVolumeRequest{
		VolumeId: v.VolumeId, StagingTargetPath: p.staging(v), TargetPath: p.target(v, pod),
		VolumeCapability: c, Readonly: readOnly, VolumeContext: v.VolumeContext,
	}))
}

func (p *plugin) unpublish(v *csi.Volume, pod string) error {
	return errorOf(p.NodeUnpublishVolume(p.w.Context(),
		&csi.NodeUnpublishVolumeRequest{VolumeId: v.VolumeId, TargetPath: p.target(v, pod)}))
}

// mount gives a volume to the pod "pod", and returns where.
func (p *plugin) mount(v *csi.Volume) string {
	p.w.Helper()
	p.w.must(p.stage(v, readWriteMany), p.publish(v, "pod", false))
	return p.target(v, "pod")
}

// discard undoes mount, and deletes the volume.
func (p *plugin) discard(all ...*csi.Volume) {
	p.w.Helper()
	for _, v := range all {
		p.w.must(p.unpublish(v, "pod"), p.unstage(v), p.w.delete(v))
	}
}

// leftovers describes the directories, clients, tokens and mounts of volumes that exist.
func (w *world) leftovers() (found []string) {
	found, _ = filepath.Glob(filepath.Join(w.top, "*", "*"))
	ctx, data := context.Background(), w.cluster.Nodes[0].Config.Data
	clients, err1 := control.ListClients.Call(ctx, data, rpc.None{})
	tokens, err2 := control.ListTokens.Call(ctx, data, rpc.None{})
	w.must(err1, err2)
	controllers := 0
	for _, c := range clients {
		if c.State != control.ClientRevoked && c.Path == "/kubernetes" {
			controllers++
		} else if c.State != control.ClientRevoked && c.Path != "" {
			found = append(found, fmt.Sprintf("%+v", c))
		}
	}
	if controllers > 1 {
		found = append(found, fmt.Sprint(controllers, " clients of controllers"))
	}
	for _, t := range tokens {
		if t.Client && t.Path != "" && (t.Path != "/kubernetes" || t.State == control.TokenUnused) {
			found = append(found, fmt.Sprintf("%+v", t))
		}
	}
	if quotas := w.dfs("quota", "--json", w.top); len(found) == 0 && strings.TrimSpace(quotas) != "[]" {
		found = append(found, quotas)
	}
	credentials, _ := filepath.Glob(filepath.Join(w.node.state(), "clients", "*"))
	return slices.Concat(found, credentials, w.mounts(w.node.dir))
}

func (w *world) wantNoLeftovers() {
	w.Helper()
	if found := w.leftovers(); len(found) > 0 {
		w.Errorf("left behind:\n%s", strings.Join(found, "\n"))
	}
}
