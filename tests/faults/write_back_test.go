package faults

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/namespace"
	"dfs/tests/testenv"
)

// A burster is a mount of TestExclusiveLeases that runs bursts, and another that looks at them.
type burster struct {
	*cluster
	writer, reader int
	source         string // a local tree, with its archive beside it
}

const sourceDirs, sourceFiles = 10, 30

func TestExclusiveLeases(t *testing.T) {
	c := startWithClients(t, leaseNodes, 5)
	c.awaitAllReplicas()
	source := filepath.Join(t.TempDir(), "source")
	c.shell(`mkdir "$0"; cd "$0"
		for d in $(seq "$1"); do mkdir d$d; for f in $(seq "$2"); do echo "$d $f" > d$d/f$f; done; done
		seq 200000 > d9/large; : > d9/empty; ln -s f1 d9/symlink; ln d9/f2 d9/link; chmod 4750 d9/f3
		tar --sort=name -cf "$0".tar .`, source, fmt.Sprint(sourceDirs), fmt.Sprint(sourceFiles))
	run := func(name string, writer, reader int, test func(burster)) {
		t.Run(fmt.Sprint(name, " on ", writer), func(t *testing.T) {
			test(burster{&cluster{t: t, Cluster: c.Cluster, program: c.program}, writer, reader, source})
		})
	}
	run("removals free a quota", 4, firstClient, burster.checkRemovalsFreeQuota)
	run("bursts are seen", firstClient, 1, burster.checkSeen)
	run("bursts are seen", 1, secondClient, burster.checkSeen)
	run("bursts are seen", 5, 2, burster.checkSeen)
	run("directories are current", firstClient, 1, burster.checkOwnDirectory)
	run("directories are current", 1, 2, burster.checkOwnDirectory)
	run("history has bursts", secondClient, 3, burster.checkHistoryOfBurst)
	run("processes share batches", 5, 1, burster.checkSharedBatches)
	run("a watch resumes", 4, 5, burster.checkWatchResumes)
	run("scripts are exact", 2, 4, burster.checkScriptsAreExact)
	run("quotas are exact", 3, 4, burster.checkQuota)
	run("a holder is shut down", 3, 1, burster.checkShutdown)
	// Each of these gets its writer banned.
	for i, node := range []int{1, 4, 5} { // the nodes have different groups, and some are gateways
		run(fmt.Sprint("node ", node, " hangs"), secondClient+1+i, 2, func(b burster) { b.checkHungNode(node) })
	}
	run("a holder is killed", firstClient, 1, func(b burster) { b.checkFailure(unix.SIGKILL) })
	run("a holder is stopped", secondClient, 4, func(b burster) { b.checkFailure(unix.SIGSTOP) })
}

// inBurst runs a check in new directories until the writer has queued at least some changes during it. The check must
// pass each time. A machine that stalls ends bursts, and may get a mount banned for a minute.
func (b burster) inBurst(changes uint64, check func(dir string)) {
	for began := time.Now(); time.Since(began) < 2*namespace.LeaseBan && !b.t.Failed(); {
		dir, before := filepath.Base(strings.TrimSpace(b.shell(`mktemp -d -p "$0"`, b.path(b.writer)))), b.leases(b.writer)
		check(dir)
		after := b.leases(b.writer)
		if b.t.Logf("%d queued, %d drains", after.Queued-before.Queued, after.Drains-before.Drains); after.Queued-before.Queued >= changes {
			return
		}
	}
	b.t.Fatalf("mount %d does not queue %d changes", b.writer, changes)
}

// script runs a script in a directory of the writer. $1 is that directory on the reader, $2 the source and $3 dfs.
func (b burster) script(dir, script string) string {
	b.t.Helper()
	return b.shell(`cd "$0"; `+script, b.path(b.writer, dir), b.path(b.reader, dir), b.source, b.program)
}

// U32: a mount that has cached a tree sees each kind of burst at once, exactly as the writer does.
func (b burster) checkSeen() {
	const look = `find . -printf '%p %i %m %n %U %s %T@ %C@ %l\n'`
	b.inBurst(sourceDirs*sourceFiles, func(dir string) {
		for _, burst := range []string{
			`tar xf "$2".tar; cd "$1"; tar df "$2".tar`, `chmod -R o-r .`, `mkdir new; mv d1/* new; cp -al d2 d3 d4 new`, `rm -r ./*`,
		} {
			if got, want := b.script(dir, burst+`; cd "$1"; `+look), b.script(dir, look); got != want {
				b.t.Errorf("after %s, the reader sees\n%s\nwant\n%s", burst, got, want)
			}
		}
	})
}

// U13: within a burst, the attributes of a directory show each change of its entries at once.
func (b burster) checkOwnDirectory() {
	runtime.LockOSThread() // the mount then leaves it to the kernel to expire them
	defer runtime.UnlockOSThread()
	b.inBurst(100, func(name string) {
		at := func(entry string) string { return b.path(b.writer, name, entry) }
		dir := must(os.Open(at(".")))(b.t)
		defer dir.Close()
		var before, after unix.Stat_t
		for range 40 {
			for i, step := range []struct {
				do    func() error
				links uint64
			}{
				{func() error { return unix.Mkdir(at("d"), 0o700) }, 3},
				{func() error { return os.WriteFile(at("f"), nil, 0o600) }, 3},
				{func() error { return unix.Rename(at("f"), at("g")) }, 3},
				{func() error { return unix.Unlink(at("g")) }, 3},
				{func() error { return unix.Rmdir(at("d")) }, 2},
			} {
				must(0, cmp.Or(step.do(), unix.Fstat(int(dir.Fd()), &after)))(b.t)
				if uint64(after.Nlink) != step.links || after.Mtim == before.Mtim || after.Ctim == before.Ctim {
					b.t.Fatalf("step %d has changed %+v to %+v", i, before, after)
				}
				before = after
			}
		}
	})
}

// A snapshot on another mount has the whole burst. Each file is one version and one change, and can be brought back.
func (b burster) checkHistoryOfBurst() {
	b.inBurst(sourceDirs*sourceFiles, func(dir string) {
		b.script(dir, `mkdir t; tar xf "$2".tar -C t; mkdir "$1"/@snapshots/s; diff -r "$2" @snapshots/s/t
			mkdir t/d9/@snapshots/own; test "$(stat -c %z t/d9/@snapshots/own)" = "$(stat -c %y t/d9/@snapshots/own)"
			rmdir t/d9/@snapshots/own
			test "$("$3" log t | grep -c ' added ')" = "$(find t | wc -l)"
			echo second > t/d9/f9
			for f in f8:1 large:1 f9:2; do
				test "$(ls t/d9/@history/${f%:*} | wc -l)" = "${f#*:}"
			done
			cp "$2"/d9/f9 t/d9/f9; rm -r t; "$3" restore --at s "$1"/t; diff -r "$2" t
			rm -r t; "$3" restore "$1"/t; diff -r "$2" t`)
	})
}

// A batch hides neither who has created a file, nor the state before a removal.
func (b burster) checkSharedBatches() {
	b.inBurst(100, func(dir string) {
		b.script(dir, `mkdir shared mixed; touch shared/precious shared/too mixed/old; rm shared/*
			perl -e '$name = fork ? "own" : "other"; open F, ">shared/$name$_" for 1..300; close F; $name eq "own" or exit;
				wait; sleep 2; unlink <shared/own*>'
			perl -e 'open F, ">mixed/new$_" for 1..100; close F; unlink "mixed/old"'
			"$3" restore shared; test -e shared/precious
			for version in @history/mixed/*; do test -e $version/old -a -e $version/new1 && exit; done; exit 1`)
	})
}

// A watch can resume after any change of a burst, and its version names a moment that shows that change.
func (b burster) checkWatchResumes() {
	b.inBurst(sourceDirs*sourceFiles, func(dir string) {
		b.script(dir, `out=$2.watch; began=$(date +%s.%N); tar xf "$2".tar; sync .; mkdir end; sync .
			dfs=$3 reader=$1; watch() { "$dfs" watch --once --after "$1" "$reader" | sed '/\/end$/q'; }
			watch $began > "$out"
			for line in 1 300 301 302 600; do
				set -- $(sed -n ${line}p "$out")
				{ head -n $line "$out"; watch $2; } | cmp - "$out"
				test -e "@t=$2/${6#$reader}"
			done`)
	})
}

// The clock of a script, however fast that is, names the state after its last call.
func (b burster) checkScriptsAreExact() {
	before := b.leases(b.writer).Queued
	b.script(".", `mkdir script; cd script; times=
		for i in $(seq 60); do echo $i > f$i; times="$times $(date +%s.%N)"; done
		i=0; for t in $times; do i=$((i + 1)); test "$(cat @t=$t/f$i)" = $i; done`)
	if queued := b.leases(b.writer).Queued - before; queued > 0 {
		b.t.Errorf("%d changes were queued", queued)
	}
}

// Two bursts fill a quota to the last file, and get the error from the calls that exceed it.
func (b burster) checkQuota() {
	const limit, each = 2400, 1250
	b.inBurst(100, func(dir string) {
		refused := b.script(dir, fmt.Sprintf(`"$3" quota set . --files %d > /dev/null; mkdir a b
			fill() { (cd "$1"; LC_ALL=C mkfifo $(seq %d) 2>&1 || true); }
			{ fill a & sleep 0.2; fill "$1"/b; wait; } | grep -o 'quota exceeded' | wc -l`, limit, each))
		got, want := strings.Fields(refused+b.script(dir, `find "$1" | wc -l`)), fmt.Sprint([]int{2*each + 3 - limit, limit})
		if fmt.Sprint(got) != want {
			b.t.Errorf("refusals and files: %v, want %s", got, want)
		}
	})
}

// A write that needs the space of a file gets it, although the removal of that file is still queued.
func (b burster) checkRemovalsFreeQuota() {
	const fifos, size = 100, 20 << 20
	b.inBurst(fifos/4, func(dir string) {
		b.script(dir, fmt.Sprintf(`"$3" quota set . --size 20MiB --history 1GiB; mkdir d; cd d; head -c %d /dev/zero > large`, size))
		f := must(os.Create(b.path(b.writer, dir, "next")))(b.t)
		defer f.Close()
		for i := range fifos {
			must(0, unix.Mkfifo(b.path(b.writer, dir, "d", fmt.Sprint(i)), 0o600))(b.t)
		}
		must(0, unix.Unlink(b.path(b.writer, dir, "d", "large")))(b.t)
		must(f.WriteString("x"))(b.t)
	})
}

// burstState is the state of burstModel. Files are numbered in the order in which they have had the name.
type burstState struct {
	file, seen int
	failed     bool // the writer has failed since the last read
}

// burstModel is a name that one writer keeps replacing. If the writer fails, the name may go back to an earlier file, but
// not to one before the last that another mount has seen.
var burstModel = porcupine.Model{
	Init: func() any { return burstState{} },
	Step: func(state, input, output any) (bool, any) {
		s, file := state.(burstState), output.(int)
		switch input {
		case "rename":
			return true, burstState{file, s.seen, s.failed}
		case "fail":
			return true, burstState{s.file, s.seen, true}
		}
		return file == s.file || s.failed && s.seen <= file && file < s.file, burstState{file, file, false}
	},
}

// A burstHistory records the calls for burstModel. The outputs are inode numbers until verify.
type burstHistory struct {
	mu    sync.Mutex
	ops   []porcupine.Operation
	files []uint64
}

func (h *burstHistory) add(op string, ino uint64, a reply) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if op == "rename" {
		h.files = append(h.files, ino)
	}
	h.ops = append(h.ops, porcupine.Operation{Input: op, Output: ino, Call: a.Begin, Return: a.End})
}

func (h *burstHistory) verify(t testing.TB) {
	for i, o := range h.ops {
		h.ops[i].Output = 1 + slices.Index(h.files, o.Output.(uint64))
	}
	if porcupine.CheckOperationsTimeout(burstModel, h.ops, time.Minute) != porcupine.Ok {
		t.Errorf("FT4: a history of %d calls is not linearizable; it ends with %v", len(h.ops), h.ops[max(0, len(h.ops)-20):])
	}
}

// checkFailure reads a name while a burst replaces it, and then signals the writer's mount in the middle of a burst (FT4).
// What remains is a prefix, and a mount that has lost calls accepts no further one.
func (b burster) checkFailure(signal unix.Signal) {
	writer, reader := spawn(b.t, "calls"), spawn(b.t, "calls")
	defer writer.kill()
	defer reader.kill()
	var h *burstHistory
	var dir string
	read := func() reply {
		a := reader.do(call{Op: "stat", Path: b.path(b.reader, dir, "name")})
		h.add("read", a.Ino, a)
		return a
	}
	burst := func() (last reply) {
		for range 100 {
			path := b.path(b.writer, dir, fmt.Sprint(len(h.files)))
			made := writer.do(call{Op: "create", Path: path})
			last = writer.do(call{Op: "rename", Path: path, To: b.path(b.writer, dir, "name")})
			if !last.ok() {
				b.t.Fatalf("rename: %+v", last)
			}
			h.add("rename", made.Ino, last)
		}
		return last
	}
	b.inBurst(100, func(fresh string) {
		h, dir = &burstHistory{}, fresh
		for range 2 {
			var reading sync.WaitGroup
			burst()
			reading.Go(func() { read() })
			burst()
			reading.Wait()
		}
		h.verify(b.t)
	})
	b.inBurst(100, func(fresh string) { h, dir = &burstHistory{}, fresh; burst() })
	witness := exec.Command("sh", "-c", `cd "$0"; exec sleep 600`, b.path(b.writer, dir))
	must(0, witness.Start())(b.t)
	defer func() { _, _ = witness.Process.Kill(), witness.Wait() }()
	workingDir := fmt.Sprintf("/proc/%d/cwd", witness.Process.Pid)
	waitFor(b.t, "a program to enter the directory", func() bool { at, _ := os.Readlink(workingDir); return filepath.Base(at) == dir })
	last := burst()
	b.signal(b.writer, signal)
	h.add("fail", 0, last)
	kept := 1 + slices.Index(h.files, read().Ino)
	b.t.Logf("%d of %d renames remain", kept, len(h.files))
	lost := kept < len(h.files)
	reported := false
	if signal == unix.SIGSTOP {
		if b.signal(b.writer, unix.SIGCONT); lost && os.Geteuid() == 0 { // see TestMountWithoutRoot
			b.checkFenced(dir, workingDir)
			reported = true
		}
	}
	b.kill(b.writer)
	if b.restartProcess(b.writer); reported {
		b.checkLossIsReported(".")
	} else if lost {
		b.checkLossIsReported(dir, ".")
	}
	left := b.shell(`ls -I name "$0"`, b.path(b.reader, dir))
	if read(); left != "" && left != fmt.Sprintln(kept) {
		b.t.Errorf("after %d renames, the directory also has %q", kept, left)
	}
	h.verify(b.t)
}

// checkFenced follows a mount that has lost changes in dir, until it serves again. No sync may hide the loss, and no
// call may reach the directory below the mount point.
//
// The first sync fails either with the fenced incarnation, or because the next incarnation reports the loss. A second
// sync makes sure that the report for dir is used up in both cases.
func (b burster) checkFenced(dir, workingDir string) {
	if exec.Command("sync", workingDir).Run() == nil {
		b.t.Error("a program of the mount can sync after its calls were lost")
	}
	waitFor(b.t, "the next mount", func() bool { return os.MkdirAll(b.path(b.writer, dir+".later", "d"), 0o700) == nil })
	b.shell(`test -d "$1"/"$2".later; sync "$0"/"$2".later`, b.path(b.writer), b.path(b.reader), dir)
	b.shell(`sync "$0" || sync "$0"`, workingDir)
}

// checkLossIsReported checks that the first sync of each directory above a lost change fails.
func (b burster) checkLossIsReported(dirs ...string) {
	b.shell(`cd "$0"
		for lost in "$@"; do
			if sync "$lost"; then exit 1; fi
			sync "$lost"
		done`, append([]string{b.path(b.writer)}, dirs...)...)
}

// A mount that is shut down in the middle of a burst loses no call that has returned.
func (b burster) checkShutdown() {
	b.inBurst(100, func(dir string) { b.script(dir, `mkfifo $(seq 200)`) })
	dir := fmt.Sprint("shutdown", b.writer)
	pid := must(control.Holder(b.All()[b.writer-1].Config.Data))(b.t)
	// mkfifo goes on after an error, so the first one tells how many calls have succeeded.
	failed := b.shell(`mkdir "$0"; cd "$0"; { until test -e 300; do :; done; kill "$1"; } &
		LC_ALL=C mkfifo $(seq 100000) 2>&1 | head -n 1 | tr -cd 0-9`, b.path(b.writer, dir), fmt.Sprint(pid))
	b.kill(b.writer)
	b.restart(b.writer)
	b.awaitAllReplicas()
	b.shell(`test -p "$0"/$(($1 - 1))`, b.path(b.reader, dir), failed)
}

// A mount applies its queue at a shutdown even if it cannot be unmounted, here because another mount hides it.
func TestStopOfHiddenMount(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "a mount namespace requires root")
	}
	const script = `cd "$1"; mkdir -p top/mount
		up() { "$0" up top/mount --data data & dfs=$!; until mountpoint -q top/mount; do sleep 0.1; done; }
		up
		perl -MPOSIX -e 'chdir "top/mount"; for ($i = 1; mkfifo($i, 0600); $i++) {} print $i - 1' > last & burst=$!
		until test -e top/mount/1000; do sleep 0.01; done
		mount -t tmpfs none top; kill $dfs; wait $dfs || true; wait $burst
		umount top; umount -l top/mount
		up; test -e top/mount/"$(cat last)"; kill $dfs; wait $dfs`
	shell(t, `exec timeout -s KILL 120 unshare --mount --pid --kill-child --mount-proc sh -exc "$@"`, "", script, binary, t.TempDir())
}

// A cluster that is stopped in the middle of a burst loses no call that has returned.
func TestStopDuringBurst(t *testing.T) {
	c := startWithClients(t, size, 0)
	for range 3 {
		dir := must(os.MkdirTemp(c.path(1), "d"))(t)
		last := c.burstUntilFailure(1, dir)
		must(c.Stop(c.All()))(t)
		name := last()
		c.restart(upTo(size)...)
		must(os.Stat(filepath.Join(dir, name)))(t)
	}
}

// burstUntilFailure makes files in dir as a container would, and returns once mount n queues them. last waits for a call to
// fail, and returns the name of the file before it.
func (c *cluster) burstUntilFailure(n int, dir string) (last func() string) {
	if os.Geteuid() != 0 {
		testenv.Unavailable(c.t, "a mount namespace requires root")
	}
	const script = `cd "$0"; umount -l "$1"/mnt* # the container keeps only the mount of its working directory
		exec perl -MPOSIX -e 'for ($i = 1; mkfifo($i, 0600); $i++) {} print $i - 1'`
	var name bytes.Buffer
	container := exec.CommandContext(c.t.Context(), "unshare", "--mount", "sh", "-ec", script, dir, filepath.Dir(c.path(n)))
	container.Stdout = &name
	must(0, container.Start())(c.t)
	waitFor(c.t, "a burst", func() bool { return c.leases(n).Queued > 1000 })
	return func() string {
		must(0, container.Wait())(c.t)
		return name.String()
	}
}

// A node that leaves the cluster loses no call that has returned, also in a container that still has its mount.
func TestLeaveDuringBurst(t *testing.T) {
	c := newSecure(t, noSettings)
	last := c.burstUntilFailure(size, c.path(size))
	c.leave()
	must(os.Stat(c.path(1, last())))(t)
}

// The process of a mount fails if it cannot apply its queue before it exits.
func TestLostQueueFailsShutdown(t *testing.T) {
	c := startWithClients(t, size, 1)
	const member, client = 1, size + 1
	commands := map[int][]string{
		member: {"node", "--config", c.Nodes[0].ConfigPath()},
		client: {"mount", "--foreground", c.Clients[0].Config.Data, c.Clients[0].Config.Mount},
	}
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), 4*waitTimeout)
	defer cancel()
	for len(commands) > 0 && ctx.Err() == nil { // a mount may happen to have no queue
		processes := map[int]*exec.Cmd{}
		for n, args := range commands {
			must(c.Stop(c.selected([]int{n})))(t)
			processes[n] = exec.CommandContext(ctx, binary, args...)
			processes[n].Stderr = new(bytes.Buffer)
			must(0, processes[n].Start())(t)
			waitFor(t, "the mount", func() bool { state := c.All()[n-1].State(ctx); return state.Serving() })
		}
		for n := range processes {
			burst := exec.CommandContext(ctx, "sh", "-c", `cd "$0"; exec mkfifo $(seq 100000)`, must(os.MkdirTemp(c.path(n), "d"))(t))
			running.Go(func() { _ = burst.Run() })
			waitFor(t, "a burst", func() bool { return c.leases(n).Queued > 0 })
		}
		c.kill(2, 3)
		for _, p := range processes {
			must(0, p.Process.Signal(unix.SIGTERM))(t)
		}
		for n, p := range processes {
			err, log := p.Wait(), p.Stderr.(*bytes.Buffer).String()
			if regexp.MustCompile("unmount failed.*may be lost").MatchString(log) {
				if delete(commands, n); p.ProcessState.ExitCode() != 1 {
					t.Errorf("mount %d ends with %v after it has logged\n%s", n, err, log)
				}
			}
		}
		c.restart(upTo(client)...)
	}
	if len(commands) > 0 {
		t.Errorf("no queue was lost by %v", commands)
	}
}

// A burst loses nothing if a node hangs while another mount waits for its directory.
func (b burster) checkHungNode(node int) {
	b.inBurst(100, func(dir string) {
		pid := must(control.Holder(b.All()[node-1].Config.Data))(b.t)
		defer b.awaitAllReplicas()
		defer b.signal(node, unix.SIGCONT)
		b.script(dir, fmt.Sprintf(`tar xf "$2".tar & tar=$!
			until test -e d3; do :; done
			kill -STOP %d; ls -R "$1" > /dev/null; wait $tar; sync .; diff -r "$2" "$1"`, pid))
	})
}
