package fusefs

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/command"
	"dfs/internal/fs/losses"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/kernel"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// U38: after a loss, each kind of change or sync fails once, and changes nothing. Reads do not use up the error.
func TestLossRefusesEveryChange(t *testing.T) {
	const look = `find . -printf '%p %m %n %U %s %T@ %C@\n'; cat file; getfattr -d file; lsattr file; flock file ls @snapshots`
	m := mount(t)
	m.sh(t, "echo data > file; echo other > source; mkdir dir @snapshots/s; setfattr -n user.old file")
	file := m.openFile(t, "file", os.O_RDWR)
	perl := func(code string) string { return `perl -e 'open F, "+<&=3"; ` + code + ` or die $!'` }
	for _, change := range []string{
		"echo > new", "echo > file", "true >> file", "mkdir new", "mkfifo new", "ln -s file new", "ln file new",
		"mv file new", "rm file", "rmdir dir", "chmod 600 file", "chown 1 file", "touch -h file", "chattr +d file",
		"setfattr -n user.new file", "setfattr -x user.old file", "sync file", "sync -d file", "sync dir",
		"mkdir @snapshots/new", "mv @snapshots/s @snapshots/new", "rmdir @snapshots/s",
		perl(`syswrite F, "x"`), perl(`truncate F, 0`), perl(`sysopen T, ".", 020200002`), // O_TMPFILE|O_RDWR
		perl(`syscall(0+$ENV{FALLOCATE}, 3, 0, 0, 100) == 0`),
		perl(`open G, "source"; syscall(0+$ENV{COPY_FILE_RANGE}, fileno(G), 0, 3, 0, 5, 0) >= 0`),
	} {
		m.store.Losses().WriteFailed(nil, ids.RootIno, errs.IO)
		before := m.sh(t, look)
		cmd := m.command(change)
		cmd.Env = append(os.Environ(), "LC_ALL=C",
			fmt.Sprint("FALLOCATE=", unix.SYS_FALLOCATE), fmt.Sprint("COPY_FILE_RANGE=", unix.SYS_COPY_FILE_RANGE))
		cmd.ExtraFiles = []*os.File{file}
		if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), "Input/output error") {
			t.Errorf("%s: %v, %s", change, err, out)
		}
		if after := m.sh(t, look); after != before {
			t.Errorf("%s has changed\n%s\nto\n%s", change, before, after)
		}
		m.sh(t, "sync file")
	}
}

// U38: a job whose buffered write has failed cannot go on elsewhere, whether or not a close has got the error.
func TestFailedWriteStopsJob(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir dir other")
	f := m.openFile(t, "dir/file", os.O_WRONLY)
	m.store.FailWrites(errs.NoSpace)
	_, err := f.Write(make([]byte, largeWrite))
	must(t, err)
	eventually(t, "the mount has noticed the failure", func() bool { return m.store.Losses().Summary().Count == 1 })
	m.sh(t, "if mkdir marker; then exit 1; fi; mkdir marker; sync other; if sync dir; then exit 1; fi; sync dir")
}

// U38: a command that ignores its error and exits with status 0 does not use up the error of its script.
func TestIgnoredLossStopsScript(t *testing.T) {
	m := mount(t)
	m.need(t, kernel.ExitStatus)
	m.sh(t, "echo data > file")
	m.store.Losses().WriteFailed(nil, ids.RootIno, errs.IO)
	m.sh(t, `perl -e 'open F, "+<file" and die'; if rm file; then exit 1; fi; mkdir dir; rm file`)
}

// U38: an fsync fails if a write to another file fails while it waits.
func TestFsyncFindsFailedWrite(t *testing.T) {
	m := mount(t)
	data := m.openFile(t, "data", os.O_WRONLY)
	marker := m.openFile(t, "marker", os.O_WRONLY)
	m.store.Hold(true)
	m.store.FailWrites(errs.NoSpace)
	_, err := data.Write(make([]byte, largeWrite))
	must(t, err)
	before := m.store.Syncs.Load()
	result := make(chan error, 1)
	go func() { result <- marker.Sync() }()
	eventually(t, "the fsync waits", func() bool { return m.store.Syncs.Load() > before })
	m.store.Hold(false)
	wantErrno(t, "fsync", <-result, unix.EIO)
}

// willingPurger accepts every purge, and erases nothing.
type willingPurger struct{ command.Purger }

func (willingPurger) Purge(context.Context, retain.PurgeRequest, mountcall.PurgeMode) (mountcall.PurgeReply, error) {
	return mountcall.PurgeReply{}, nil
}

// U38: a purge waits for the buffered writes, which may be a copy of the data that it erases.
func TestPurgeFindsFailedWrite(t *testing.T) {
	m := mount(t, func(c *Config) { c.Purger = willingPurger{} })
	data := m.openFile(t, "data", os.O_WRONLY)
	must(t, data.Sync())
	m.store.Hold(true)
	m.store.FailWrites(errs.NoSpace)
	_, err := data.Write(make([]byte, largeWrite))
	must(t, err)
	before := m.store.Syncs.Load()
	result := make(chan error, 1)
	go func() {
		_, err := mountcall.Purge.Do(t.Context(), mountcall.Mount{Dir: m.dir}, mountcall.PurgeRequest{Path: "source"})
		result <- err
	}()
	eventually(t, "the purge waits or ends", func() bool { return m.store.Syncs.Load() > before || len(result) > 0 })
	m.store.Hold(false)
	if err := <-result; errs.KindOf(err) != errs.IO {
		t.Errorf("the purge returns %v", err)
	}
}

// U38: a failed write stops the next command of a script, even if each of the two has a session of its own.
func TestFailedWriteStopsOtherSession(t *testing.T) {
	const (
		setsid = `setsid --wait `
		su     = `su nobody --shell /bin/sh --command 'exec "$0" "$@"' -- `
	)
	for name, tt := range map[string]struct{ writer, remover string }{
		"setsid": {setsid, setsid}, "su": {su, su}, "su last": {setsid, su}, "su first": {su, setsid},
		"exec": {setsid, "exec " + su}, "setsid su": {setsid, setsid + su},
	} {
		t.Run(name, func(t *testing.T) {
			m := mount(t)
			m.sh(t, "chmod 777 .; echo data >source; : >copy; chmod 666 copy; sync .")
			m.store.FailWrites(errs.NoSpace)
			write := fmt.Sprintf(`perl -e 'open F, "+<copy"; syswrite F, "x" x %d or die $!'`, largeWrite)
			out, err := m.run(tt.writer + write + "\nLC_ALL=C " + tt.remover + "rm source")
			if err == nil || !strings.Contains(out, "rm: cannot remove 'source': Input/output error") {
				t.Errorf("the script ends with %v: %s", err, out)
			}
		})
	}
}

// startReady starts a command, and waits until the command has printed a line. It returns the command's input, and the
// rest of its output.
func startReady(t *testing.T, cmd *exec.Cmd) (input io.WriteCloser, output *bufio.Scanner) {
	t.Helper()
	input, err := cmd.StdinPipe()
	must(t, err)
	stdout, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	output = bufio.NewScanner(stdout)
	if !output.Scan() {
		t.Fatalf("%v has ended: %v", cmd, cmd.Wait())
	}
	return input, output
}

// startOtherJob is like startReady, for a command that must not belong to the job of any later writer.
func startOtherJob(t *testing.T, cmd *exec.Cmd) (input io.WriteCloser, output *bufio.Scanner) {
	t.Helper()
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	input, output = startReady(t, cmd)
	time.Sleep(3 * losses.StartedPrecision)
	return input, output
}

// U38: a failed write stops a removal by a process that was running already, in another session. That process can still
// make other changes.
func TestFailedWriteStopsPipeline(t *testing.T) {
	const su = `su nobody --shell /bin/sh --command 'exec "$0" "$@"' -- `
	write := fmt.Sprintf(`perl -e 'open F, "+<copy"; syswrite F, "x" x %d or die $!; print "source\n"'`, largeWrite)
	for name, tt := range map[string]struct{ writer, remover string }{
		"rm":              {"", "rm $name"},
		"su":              {su, su + "rm $name"},
		"detached writer": {"setsid --fork ", "rm $name"},
		"mv":              {"", "mv other $name"},
		"truncate":        {"", "truncate --size 0 $name"},
		"O_TRUNC":         {"", "cp other $name"},
		"punched hole":    {"", "fallocate --punch-hole --length 4 $name"},
		"snapshot":        {"", "rmdir @snapshots/$name"},
	} {
		t.Run(name, func(t *testing.T) {
			m := mount(t)
			m.sh(t, "chmod 777 .; echo data >source; touch copy other; chmod 666 copy; mkdir @snapshots/source; sync .")
			m.store.FailWrites(errs.NoSpace)
			remover := m.command(`echo ready; read name; mkdir dir; LC_ALL=C ` + tt.remover)
			var complaint strings.Builder
			remover.Stderr = &complaint
			names, _ := startOtherJob(t, remover)

			writer := m.command(tt.writer + write)
			writer.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
			writer.Stdout = names
			must(t, writer.Run())
			must(t, names.Close())
			if err := remover.Wait(); err == nil || !strings.Contains(complaint.String(), "Input/output error") {
				t.Errorf("the remover ends with %v: %s", err, &complaint)
			}
			m.expect(t, "", "cat source; ls -d dir @snapshots/source", "data\n@snapshots/source\ndir")
		})
	}
}

// U38: while the loss of another job stops its removals, a program can remove its lock files, but nothing that a writer
// can have read.
func TestLossSparesScratchFiles(t *testing.T) {
	m := mount(t)
	m.sh(t, "echo data | tee old remote; sync .")
	shell := m.command(`echo >first; echo >lock; mkdir dir
		echo >read; cat read >/dev/null; echo >replaced; mv old replaced; echo >taken
		sync .; echo ready; read go
		echo >newer; true >newer; rm newer; rmdir dir
		if rm first; then exit 1; fi
		rm lock
		if rm read; then exit 1; fi
		if rm replaced; then exit 1; fi
		if rm taken; then exit 1; fi`)
	shell.Stderr = t.Output()
	proceed, _ := startOtherJob(t, shell)
	rename := namespace.Rename{OldParent: ids.RootIno, OldName: "remote", NewParent: ids.RootIno, NewName: "taken"}
	m.store.SubmitFrom(vfstest.Other, ids.Namespace, rename.Encode())
	eventually(t, "another mount has replaced the file", func() bool { return m.sh(t, "cat taken") == "data" })

	m.store.FailWrites(errs.NoSpace)
	writer := m.command(fmt.Sprintf(`perl -e 'open F, "+<replaced"; syswrite F, "x" x %d or die $!' 2>&1`, largeWrite))
	writer.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	must(t, writer.Run())
	eventually(t, "the mount has noticed the failure", func() bool { return m.store.Losses().Summary().Count == 1 })
	m.store.FailWrites(errs.OK)
	fmt.Fprintln(proceed)
	must(t, shell.Wait())
}

// U7: a program that is killed during fsync does not take the error away from those who share its descriptor.
func TestKilledFsyncLeavesError(t *testing.T) {
	m := mount(t)
	data := m.openFile(t, "data", os.O_WRONLY)
	must(t, data.Sync())
	syncer := m.command(`exec perl -MIO::Handle -e '$| = 1; open F, ">&=3"; print "ready\n"; <STDIN>; F->sync'`)
	syncer.ExtraFiles = []*os.File{data}
	proceed, _ := startReady(t, syncer)

	m.store.Hold(true)
	m.store.FailWrites(errs.NoSpace)
	_, err := data.Write(make([]byte, largeWrite))
	must(t, err)
	before := m.store.Syncs.Load()
	fmt.Fprintln(proceed)
	eventually(t, "the fsync waits", func() bool { return m.store.Syncs.Load() > before })
	must(t, syncer.Process.Kill())
	_ = syncer.Wait() // it was killed
	m.store.Hold(false)
	must(t, m.store.Sync(t.Context())) // or the next fsync could overtake that of the killed program
	eventually(t, "the descriptor has its error again", func() bool {
		err := data.Sync()
		if err == nil {
			t.Fatal("the fsync succeeds")
		}
		return errors.Is(err, unix.ENOSPC) // until then, the Ledger gives EIO
	})
}

// storeInto creates a sparse file, and fills it through a mapping that lasts until the test ends. again fills it anew.
func (m *testMount) storeInto(t *testing.T, name string, size int) (_ *os.File, again func()) {
	t.Helper()
	f := m.openFile(t, name, os.O_RDWR)
	must(t, f.Truncate(int64(size)))
	pages, err := unix.Mmap(int(f.Fd()), 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	must(t, err)
	t.Cleanup(func() { unix.Munmap(pages) })
	// The kernel stores for this process. A goroutine that waits in a page fault could stop the mount's goroutines.
	store := func() {
		random, err := os.Open("/dev/urandom")
		must(t, err)
		defer random.Close()
		_, err = io.ReadFull(random, pages)
		must(t, err)
	}
	store()
	return f, store
}

// U38: a program cannot remove its source while its copy is in mapped pages for which there is no room.
func TestRemovalFollowsMappedPages(t *testing.T) {
	const size = 64 << 10
	quota := namespace.SetQuota{Dir: ids.RootIno, Limits: namespace.Limits{Bytes: size / 4}}
	for cause, limit := range map[string]func(m *testMount){
		"a quota": func(m *testMount) { m.store.Must(ids.Namespace, quota.Encode()) },
		"full disks": func(m *testMount) {
			m.store.LowOnSpace.Store(true)
			m.store.FailWrites(errs.NoSpace)
		},
	} {
		for call, remove := range map[string]func(dir string) error{
			"unlink":   func(dir string) error { return unix.Unlink(dir + "/source") },
			"rename":   func(dir string) error { return unix.Rename(dir+"/copy", dir+"/source") },
			"truncate": func(dir string) error { return unix.Truncate(dir+"/source", 0) },
		} {
			t.Run(call+" with "+cause, func(t *testing.T) {
				m := mount(t)
				m.store.Run(t, "write source data")
				limit(m)
				m.storeInto(t, "copy", size)
				if err := remove(m.dir); err != unix.EIO {
					t.Errorf("the call returns %v", err)
				}
				m.expect(t, "", "cat source", "data")
			})
		}
	}
}

// LO6: a mount that ends with a file that may be mapped stops a removal on the next mount, however that one begins.
func TestNextMountReportsMappings(t *testing.T) {
	for name, start := range map[string]func(Config) (*Server, error){
		"mounted": Mount,
		"reserved": func(cfg Config) (*Server, error) {
			h, err := Reserve(cfg)
			if err != nil {
				return nil, err
			}
			return TakeOver(cfg, h)
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := mount(t)
			m.store.Run(t, "write source data")
			file := m.openFile(t, "copy", os.O_RDWR)
			must(t, file.Sync())
			must(t, m.Abort())

			next, err := start(m.cfg)
			must(t, err)
			m.Server = next
			wantErrno(t, "unlink", unix.Unlink(m.dir+"/source"), unix.EIO)
			if count := m.store.Losses().Summary().Count; count != 1 {
				t.Errorf("the mount reports %d losses", count)
			}
		})
	}
}

// LO4: an operator can make space while a program keeps storing into pages that the group refuses.
func TestRemovalsWhilePagesKeepFailing(t *testing.T) {
	m := mount(t)
	operator := m.command(`echo ready; while read name; do rm $name 2>&1 && echo removed; done`)
	names, answers := startOtherJob(t, operator)
	defer operator.Wait()
	defer names.Close()

	m.sh(t, "touch a b c d e; sync .")
	m.store.LowOnSpace.Store(true)
	m.store.FailWrites(errs.NoSpace)
	_, store := m.storeInto(t, "mapped", largeWrite)
	remove := func(name string) bool {
		store()
		fmt.Fprintln(names, name)
		return answers.Scan() && answers.Text() == "removed"
	}
	// The first rm may be older than the loss that its own call reveals. It then has an error apart from its shell's.
	for range 2 {
		remove("a")
		time.Sleep(losses.RefusalTime)
	}
	for _, name := range []string{"b", "c", "d", "e"} {
		if !remove(name) {
			t.Error(answers.Text())
		}
	}
}

// Two truncations do not wait for each other's pages.
func TestTruncationsOfMappedFiles(t *testing.T) {
	m := mount(t)
	m.store.LowOnSpace.Store(true)
	for round := range 50 {
		a, storeAgain := m.storeInto(t, fmt.Sprint("a", round), pageSize)
		b, _ := m.storeInto(t, fmt.Sprint("b", round), pageSize)
		storeAgain() // the creation of b has written a out
		var truncations sync.WaitGroup
		for _, f := range []*os.File{a, b} {
			truncations.Go(func() {
				if err := f.Truncate(1); err != nil {
					t.Error(err)
				}
			})
		}
		truncations.Wait()
	}
}
