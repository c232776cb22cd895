package faults

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/api/health"
	"dfs/internal/cli/devcluster"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/node"
	"dfs/tests/loopdisk"
	"dfs/tests/releases"
	"dfs/tests/residue"
	"dfs/tests/testenv"
)

// A fleet is five nodes and two clients over TCP and TLS. Each machine has its own installed binary, and all data
// directories are on one disk, whose power the test can cut.
type fleet struct {
	*cluster
	releases.Pair
	binaries string // has a directory with the installed binary of each machine
	disk     *loopdisk.Disk

	writers  []*ledger
	logs     []verifiedLog          // that earlier writers have left
	symlinks map[string]fs.FileMode // as the mount that made each has shown it
	large    int64                  // the size of the file "large"
}

const (
	fleetNodes = 5
	// The clients follow the nodes. The second keeps the old release to the end.
	upgradedClient, laggingClient = fleetNodes + 1, fleetNodes + 2
)

func startFleet(t *testing.T) *fleet {
	testenv.NeedPrograms(t, "git", "mkfs.ext4")
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "loop devices need root")
	}
	dir := t.TempDir()
	f := &fleet{binaries: filepath.Join(dir, "machines"), symlinks: map[string]fs.FileMode{}}
	f.Pair = must(releases.Build(t.Context(), must(filepath.Abs("../.."))(t), binary, t.TempDir()))(t)
	f.disk = must(loopdisk.New(filepath.Join(dir, "disk"), 64<<30))(t)
	t.Cleanup(func() { _ = f.disk.Close() }) // cluster.registerCleanup reports a node that still uses the disk

	// A process starts in the directory of its machine, such as node3, or clients/1.
	launcher := filepath.Join(dir, "launch")
	shell(t, `printf '#!/bin/sh\nexec "%s/${PWD##*/}/dfs" "$@"\n' "$1" >"$0"; chmod +x "$0"
		for m in node1 node2 node3 node4 node5 1 2; do install -D "$2" "$1/$m/dfs"; done`, launcher, f.binaries, f.Old)
	dev := must(devcluster.Deploy(t.Context(), launcher, filepath.Join(dir, "cluster"), devcluster.Options{
		Nodes:     fleetNodes,
		Configure: func(c *node.Config) { c.Data = filepath.Join(f.disk.Path, fmt.Sprint("node", c.ID)) },
	}))(t)
	f.cluster = &cluster{t: t, Cluster: dev, program: launcher}
	f.registerCleanup()
	if err := f.AddClients(2); err != nil {
		t.Fatal(err)
	}
	for _, client := range f.Clients {
		client.Config.Data = filepath.Join(f.disk.Path, fmt.Sprint("client", client.N))
	}
	f.restart(upgradedClient, laggingClient)
	return f
}

// installed returns the path of the binary of machine n.
func (f *fleet) installed(n int) string {
	return filepath.Join(f.binaries, filepath.Base(f.All()[n-1].Dir), "dfs")
}

// install replaces the binary of machine n, as a package manager does.
func (f *fleet) install(n int, binary string) {
	f.shell(`cp "$0" "$1.new"; mv "$1.new" "$1"`, binary, f.installed(n))
}

// run executes the installed binary of machine n. It expects an exit code, and an output that contains texts.
func (f *fleet) run(n, code int, command string, texts ...string) {
	f.t.Helper()
	cmd := exec.Command(f.installed(n), append(strings.Fields(command), "--data", f.All()[n-1].Config.Data)...)
	out, err := cmd.CombinedOutput()
	lacks := func(text string) bool { return !strings.Contains(string(out), text) }
	if cmd.ProcessState.ExitCode() != code || slices.ContainsFunc(texts, lacks) {
		f.t.Fatalf("dfs %s on machine %d: %v, want exit code %d and %q:\n%s", command, n, err, code, texts, out)
	}
}

// roll follows the guide: it installs a binary on one machine after another, and waits for the verdict ok.
func (f *fleet) roll(binary string, machines ...int) {
	f.t.Helper()
	for _, n := range machines {
		f.install(n, binary)
		if n <= fleetNodes {
			f.run(n, 0, "node reload")
		} else {
			f.run(n, 0, "client reload")
		}
		f.awaitHealth("")
		awaitProgress(f.t, fmt.Sprint("to go on after the reload of machine ", n), f.writers)
	}
}

func (f *fleet) logName() string { return fmt.Sprint("log", len(f.logs)) }

// startWriters starts programs that keep a file open until the next power cut.
func (f *fleet) startWriters() {
	f.writers = nil
	for _, n := range []int{1, fleetNodes, upgradedClient, laggingClient} {
		f.writers = append(f.writers, f.startPacedAppender(n, f.logName(), 100*time.Millisecond))
	}
	awaitProgress(f.t, "to begin", f.writers)
}

// link makes a burst of symlinks on a mount, so that write-back previews most of them. It returns their modes.
func (f *fleet) link(n int) (modes []fs.FileMode) {
	f.t.Helper()
	dir := fmt.Sprint("links", len(f.symlinks))
	if err := os.Mkdir(f.path(n, dir), 0o755); err != nil {
		f.t.Fatal(err)
	}
	var unseen []string
	for i := range 3 * vfs.BurstChanges {
		name := filepath.Join(dir, fmt.Sprint(i))
		if err := os.Symlink("target", f.path(n, name)); err != nil {
			f.t.Fatal(err)
		}
		unseen = append(unseen, name)
		if i < 2*vfs.BurstChanges { // on a busy machine, a stat is a pause that keeps the burst from beginning
			continue
		}
		for _, name := range slices.Backward(unseen) { // the newest are most likely to be previews still
			f.symlinks[name] = must(os.Lstat(f.path(n, name)))(f.t).Mode().Perm()
			modes = append(modes, f.symlinks[name])
		}
		unseen = nil
	}
	f.shell(`sync "$0"`, f.path(n, dir))
	slices.Sort(modes)
	return slices.Compact(modes)
}

// expectMode checks by whose rules the mounts make symlinks, if the releases differ in that.
func (f *fleet) expectMode(want fs.FileMode, mounts ...int) {
	f.t.Helper()
	for _, n := range mounts {
		if got := f.link(n); f.StandIn && !slices.Equal(got, []fs.FileMode{want}) {
			f.t.Errorf("mount %d makes symlinks with the modes %v, want %v", n, got, want)
		}
	}
}

// cutPower stops all machines at once, loses what they have not synced, and starts them with their installed
// binaries. All that any writer has synced so far must be there (FT1).
func (f *fleet) cutPower() {
	f.t.Helper()
	awaitProgress(f.t, "to be running before the power cut", f.writers) // no reload has cost a writer its file
	all := upTo(len(f.All()))
	f.kill(all...)
	for _, l := range f.writers {
		l.kill()
		l.survived = false
	}
	f.stop(all...) // removes the stale mounts
	if err := f.disk.Pull(); err != nil {
		f.t.Fatal(err)
	}
	waitFor(f.t, "the disk to be unused", func() bool { return f.disk.Unmount() == nil })
	if err := f.disk.Remount(); err != nil {
		f.t.Fatal(err)
	}
	f.restart(all...)
	f.awaitHealth("")
	text := f.readFile(upgradedClient, f.logName())
	checkLedgers(f.t, upgradedClient, text, f.writers)
	f.logs = append(f.logs, verifiedLog{f.logName(), text})
	f.checkFiles(f.path(2))
	f.checkFiles(f.path(laggingClient))
	f.startWriters()
}

// checkFiles compares a tree with all that the test has seen before.
func (f *fleet) checkFiles(root string) {
	f.t.Helper()
	for _, l := range f.logs {
		if text := must(os.ReadFile(filepath.Join(root, l.log)))(f.t); string(text) != l.text {
			f.t.Errorf("%s has changed in %s", l.log, root)
		}
	}
	checkNoise(f.t, filepath.Join(root, "large"), 1, f.large)
	for name, want := range f.symlinks {
		if got := must(os.Lstat(filepath.Join(root, name)))(f.t).Mode().Perm(); got != want {
			f.t.Fatalf("%s has the mode %v in %s, but its maker has seen %v", name, got, root, want)
		}
	}
}

// growLarge appends some MiB to the file "large" through a mount.
func (f *fleet) growLarge(n int, mebibytes int64) {
	f.t.Helper()
	source := noise(1, f.large+mebibytes<<20)
	must(io.CopyN(io.Discard, source, f.large))(f.t)
	file := must(os.OpenFile(f.path(n, "large"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644))(f.t)
	f.large += must(io.Copy(file, source))(f.t)
	if err := errors.Join(file.Sync(), file.Close()); err != nil {
		f.t.Fatal(err)
	}
}

// hasChunks reports whether a log of a stopped node has data of a chunk.
func (f *fleet) hasChunks(n int) bool {
	return strings.Contains(f.shell(`for g in $(ls "$1/groups"); do "$0" dump log --data "$1" --group $g; done`,
		f.New, f.Nodes[n-1].Config.Data), "writechunk")
}

// shareLarge stripes the file "large". The old client then reads it, seeks in it, copies it and overwrites a part.
func (f *fleet) shareLarge() {
	f.t.Helper()
	f.growLarge(upgradedClient, 12)
	f.shell(`cd "$0"; cp --sparse=always large large.copy; cmp large large.copy
		dd if=large.copy of=large bs=64k skip=300 seek=300 count=1 conv=notrunc,fsync status=none`, f.path(laggingClient))
	f.growLarge(laggingClient, 1)
}

// purgeEmptied empties a file with many extents, moves it aside at once, and purges its old path with the old release.
// It returns the secret that the file had. Release 0.2.0 leaves the secret on the disks.
func (f *fleet) purgeEmptied() (secret string) {
	secret = rand.Text()
	f.shell(`cd "$1"; for i in $(seq 70); do echo "$2" | dd of=leaked bs=8k seek=$i conv=notrunc,fsync status=none; done
		: >leaked; mv leaked emptied; sleep 3; "$0" purge --yes leaked`, f.Old, f.path(1), secret)
	return secret
}

// awaitGone waits until no node has a secret on its disk.
func (f *fleet) awaitGone(secret string) {
	f.t.Helper()
	for _, n := range f.Nodes {
		waitFor(f.t, fmt.Sprint(n, " to complete the purge of the old release"), func() bool {
			return len(residue.Find(f.t, n.Config.Data, secret)) == 0
		})
	}
}

func (f *fleet) upgrade() *control.Upgrade { return f.wholeStatus().Upgrade }

// awaitUpgrade waits until node 1 has heard from all nodes since their last start, and then checks its verdict.
func (f *fleet) awaitUpgrade(summary string) {
	f.t.Helper()
	waitFor(f.t, "the nodes to report their releases", func() bool {
		return !strings.Contains(strings.Join(f.upgrade().Obstacles, ""), "is starting")
	})
	f.awaitHealth("")
	f.run(1, 0, "status", summary)
}

// identities returns the identity files of the nodes.
func (f *fleet) identities() (all []byte) {
	for _, n := range f.Nodes {
		all = append(all, must(os.ReadFile(filepath.Join(n.Config.Data, "identity")))(f.t)...)
	}
	return all
}

// refuseFinalize checks that dfs upgrade finalize fails for a reason, and changes nothing (UP3).
func (f *fleet) refuseFinalize(why string) {
	f.t.Helper()
	before := f.identities()
	f.run(1, 0, "upgrade status", why)
	f.run(1, 1, "upgrade finalize", why, "nothing has changed")
	if u := f.upgrade(); u.Finalizing != 0 || u.Active == u.Newest || !bytes.Equal(f.identities(), before) {
		f.t.Fatalf("a refused finalization has changed something: %+v", u)
	}
}

// FT1, FT8, UP3: a cluster with writers and a backup goes to the next release, back, and forward again, and is
// finalized. It loses power after each step, also while its nodes run different releases.
func TestUpgrade(t *testing.T) {
	f := startFleet(t)
	target := filepath.Join(t.TempDir(), "backup")
	key := newBackupKey(t)
	f.run(1, 0, fmt.Sprintf("backup init %s --recipient %s --interval 1s", target, key.recipient))
	old := f.upgrade().Active
	f.startWriters()
	f.expectMode(0o777, 1, upgradedClient)
	f.growLarge(1, 9)
	f.shell(`"$0" snapshot create first "$1"`, f.Old, f.path(1))
	inSnapshot := f.large
	secret := f.purgeEmptied()

	t.Log("forward")
	f.roll(f.New, 1, 2, upgradedClient)
	f.awaitUpgrade("an upgrade is half done")
	changes := f.upgrade().Newest > old // not every release has a format of its own
	if changes {
		f.refuseFinalize("node 3 runs dfs")
	}
	f.expectMode(0o777, 1, 3, upgradedClient)
	f.cutPower()
	f.roll(f.New, 3, 4, 5)
	f.awaitGone(secret)
	f.expectMode(0o777, 3)
	f.growLarge(upgradedClient, 4)
	f.cutPower()

	t.Log("back")
	f.roll(f.Old, upgradedClient, 5, 4, 3, 2, 1)
	f.cutPower()
	f.run(1, 0, "backup sync")
	f.shell(`"$0" backup verify "$1" --identity "$2"`, f.Old, target, key.file) // it has rounds of the new release

	t.Log("forward again")
	f.roll(f.New, 2, 4, 1, 3, 5, upgradedClient)
	if changes {
		f.awaitUpgrade("an upgrade is not finalized")
		f.stop(4)
		if old < dataformat.Striping && f.hasChunks(4) {
			t.Error("a file was striped before the finalization")
		}
		f.awaitMembers(1, fleetNodes-1)
		f.refuseFinalize("node 4 is down")
		f.restart(4)
		f.awaitUpgrade("an upgrade is not finalized")
		f.finalize(old)
	}
	f.cutPower()
	if u := f.upgrade(); u.Pending() || changes && u.Active != old+1 {
		t.Errorf("after the finalization and a power cut: %+v", u)
	}
	f.expectMode(0o755, 3, upgradedClient)
	f.link(laggingClient)
	f.checkFiles(f.path(1))
	f.checkFiles(f.path(laggingClient))
	for _, n := range []int{1, laggingClient} {
		checkNoise(t, f.path(n, "@snapshots/first/large"), 1, inSnapshot)
	}
	f.checkBackup(target, key)
	if changes { // the old release refuses the latest moment, and names one that it can read
		f.shell(`get() { "$0" backup get "$target" /links0 --identity "$key" --to "$to" "$@"; }
			target=$1 key=$2 to=$3
			get --at "$(get 2>&1 | sed -n 's/.*can read up to --at //p' | grep . || echo 'no time')"`,
			f.Old, target, key.file, t.TempDir())
	}
}

// finalize activates the new format under load, and then tries to go back.
func (f *fleet) finalize(old dataformat.Format) {
	f.t.Helper()
	f.run(2, 0, "upgrade finalize", fmt.Sprintf("format %d is now active", old+1))
	f.run(3, 0, "upgrade finalize", "active already")
	f.expectMode(0o755, 2)
	// The old client previews by the old rules, and its batches are applied by those rules.
	waitFor(f.t, "the old client to preview a symlink", func() bool { // it does so only in a fast burst
		return slices.Contains(f.link(laggingClient), 0o777) || !f.StandIn
	})
	f.shareLarge()
	f.checkFiles(f.path(4))
	f.checkFiles(f.path(laggingClient))

	before := f.identities()
	f.install(3, f.Old)
	f.run(3, 1, "node reload", fmt.Sprintf("has data format %d", old+1), "do not restart", "no way back")
	f.run(3, 7, "status", "could not start")
	f.awaitHealth(health.BinaryUnusable)
	f.stop(3)
	if !f.hasChunks(3) {
		f.t.Error("no file was striped after the finalization")
	}
	f.run(3, 3, "node", "no way back")
	if !bytes.Equal(f.identities(), before) {
		f.t.Error("the old release has changed an identity")
	}
	f.install(3, f.New)
	f.restart(3)
	f.awaitHealth("")
}

// checkBackup restores the backup, which spans both formats, into a new cluster of the new release.
func (f *fleet) checkBackup(target string, key backupKey) {
	f.t.Helper()
	for _, l := range f.writers {
		l.finish()
	}
	f.run(1, 0, "backup sync")
	dev := must(devcluster.Create(filepath.Join(f.t.TempDir(), "restored"), devcluster.Options{Nodes: 1}))(f.t)
	restored := &cluster{t: f.t, Cluster: dev, program: f.New}
	restored.registerCleanup()
	restored.restart(1)
	f.shell(`"$0" backup restore "$1" --identity "$2" --data "$3"`, f.New, target, key.file, restored.Nodes[0].Config.Data)
	f.checkFiles(restored.path(1))
	f.shell(`test -d "$0/@snapshots/first/links0"`, restored.path(1))
}
