package losses

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
)

// A machine has a clock, processes and the journal of one mount point.
type machine struct {
	t      *testing.T
	now    time.Duration
	lastID uint32
	init   *process

	file       memoryFile
	boot, pids string
	*Ledger
	submitted, durable int // counts of changes
}

func newMachine(t *testing.T) *machine {
	m := &machine{t: t, boot: "first"}
	m.init = &process{m: m, Process: Process{ID: 1, Session: 1, Program: "sh", LoginUser: NoLogin}}
	m.lastID = 1
	m.file.bytes = EmptyJournal()
	m.restart()
	return m
}

// restart kills the mount's process, and starts another.
func (m *machine) restart() {
	m.now += time.Second
	m.Ledger = New(Config{
		File: &m.file, Saved: m.file.bytes, Boot: m.boot, PIDNamespace: m.pids,
		Checkpoint: func() func() bool {
			upTo := m.submitted
			return func() bool { return m.durable >= upTo }
		},
		SinceBoot:   func() time.Duration { return m.now },
		LastProcess: func() uint32 { return m.lastID },
		Time:        func() time.Time { return time.Unix(0, int64(m.now)) },
		Scheduler:   &tasks.Scheduler{Spawn: func(func()) {}}, // the tests sweep themselves
	})
}

// A process is a Caller.
type process struct {
	Process
	m      *machine
	parent *process
	// pipeline is a child that is older than the script's other commands, or nil.
	pipeline *process
	user     uint32
	hidden   bool
	// ignores says that it keeps running after an error, or exits with status 0.
	ignores bool
}

func (p *process) User() uint32            { return p.user }
func (p *process) Session() (uint32, bool) { return p.Process.Session, !p.hidden }

func (p *process) Watch(uint32) func() bool { return func() bool { return !p.ignores } }

func (p *process) ThreadID() uint32 {
	if p.hidden {
		return 0
	}
	return p.ID
}

func (p *process) Lineage() (lineage []Process) {
	for at := p; at != nil && !p.hidden; at = at.parent {
		lineage = append(lineage, at.Process)
	}
	return lineage
}

func (p *process) fork() *process {
	p.m.lastID++
	p.m.now += 2 * StartedPrecision
	child := *p
	child.ID = p.m.lastID
	child.Started = p.m.now
	child.parent = p
	p.m.now += 2 * StartedPrecision
	return &child
}

// login forks a process that starts a session as a user, as sshd and sudo do.
func (p *process) login(user uint32) *process {
	child := p.fork()
	child.Process.Session = child.ID
	child.user = user
	return child
}

func (p *process) change(ino ids.Ino) {
	c := p.m.Begin(p.m.JobOf(p), ino)
	p.m.submitted++
	c.End()
}

func (p *process) isRefused() bool { return p.m.Admit(p, Removal{}) != nil }

func (p *process) cannotRemove(name string) bool {
	return p.m.Admit(p, Removal{Ino: 1, Name: name}) != nil
}

// expect compares whether a call has failed.
func (m *machine) expect(what string, failed, want bool) {
	m.t.Helper()
	if failed != want {
		m.t.Errorf("%s: failed is %v, want %v", what, failed, want)
	}
}

type memoryFile struct {
	bytes []byte
	err   error
}

func (f *memoryFile) WriteAt(p []byte, off int64) (int, error) {
	if f.err != nil {
		return 0, f.err
	}
	f.bytes = slices.Concat(f.bytes[:off], p, f.bytes[min(int(off)+len(p), len(f.bytes)):])
	return len(p), nil
}

func (f *memoryFile) Truncate(size int64) error {
	f.bytes = f.bytes[:size]
	return nil
}

const alice, bob, carol = 1000, 1001, 1002

// LO1: the job that made a lost call is affected, whichever sessions it uses. Other running jobs are not.
func TestWhoIsAffected(t *testing.T) {
	type command func(script *process) *process
	commands := map[string]command{
		"the script itself": func(p *process) *process { return p },
		"a command":         (*process).fork,
		"sudo":              func(p *process) *process { return p.login(0).fork() },
		"another ssh login": func(p *process) *process { return p.parent.login(alice) },
		"a hidden process": func(p *process) *process {
			child := p.fork()
			child.hidden = true
			return child
		},
	}
	for writer, write := range commands {
		for next, start := range commands {
			for _, startsFirst := range []bool{false, true} {
				m := newMachine(t)
				sshd := m.init.login(0)
				script := sshd.login(alice)
				bystander := sshd.login(alice)
				write(script).change(1)
				var p *process
				if startsFirst {
					p = start(script)
				}
				m.restart()
				if !startsFirst {
					p = start(script)
				}
				// A shell on the same machine is not part of a job that is driven over ssh.
				if writer != "another ssh login" || next == writer || next == "a hidden process" {
					m.expect(next+" after "+writer, p.isRefused(), true)
				}
				m.expect("a bystander of "+writer, bystander.fork().isRefused(), writer == "a hidden process")
			}
		}
	}
}

// LO2 LO4: only the job itself uses up its error, and can then go on.
func TestErrorIsForOneJob(t *testing.T) {
	m := newMachine(t)
	script := m.init.login(alice)
	background := script.fork()
	script.fork().change(1)
	m.restart()

	otherUser := script.fork()
	otherUser.user = bob
	for _, p := range []*process{otherUser, background, script.login(alice), m.init.login(alice)} {
		m.expect("another caller", p.isRefused(), true)
	}
	m.Close(false) // as for an upgrade
	m.restart()
	m.now += 100 * time.Hour
	first := script.fork()
	m.expect("the script's next command", first.isRefused(), true)
	m.expect("its next call", first.isRefused(), true)
	m.expect("the command after it", script.fork().isRefused(), false)
	m.expect("a second new service", m.init.login(alice).isRefused(), false)
	m.now += RefusalTime
	m.expect("the first command, later", first.isRefused(), false)
	if s := m.Summary(); s.Count != 1 || s.Errors != 6 {
		t.Errorf("the summary is %+v, want 1 loss and 6 errors", s)
	}
	m.restart()
	m.expect("the script, after a restart", script.isRefused(), false)

	script.change(1)
	m.restart()
	m.expect("the script, after another loss", script.isRefused(), true)
}

// LO4: a server that never pauses works again after RefusalTime.
func TestServerRecovers(t *testing.T) {
	m := newMachine(t)
	server := m.init.login(alice)
	server.change(1)
	m.restart()
	for began := m.now; m.now-began < 2*RefusalTime; m.now += 100 * time.Millisecond {
		early := m.now-began < RefusalTime
		m.expect("a write", server.isRefused(), early)
		m.expect("a removal", server.cannotRemove(fmt.Sprint(m.now)), early)
	}
}

// A job that goes on removing files after an error removes none, however long that takes.
func TestRemovalsKeepFailing(t *testing.T) {
	for name, end := range map[string]func(m *machine, script *process){
		"a pause":        func(m *machine, _ *process) { m.now += RefusalTime },
		"another change": func(_ *machine, script *process) { script.fork().isRefused() },
		"a second try":   func(_ *machine, script *process) { script.fork().cannotRemove("0") },
		"the limit": func(m *machine, script *process) {
			for range MaxRemovalTime / time.Second {
				m.now += time.Second
				script.cannotRemove("other")
			}
		},
	} {
		m := newMachine(t)
		script := m.init.login(alice)
		script.fork().change(1)
		m.restart()
		rm := script.fork()
		for i := range 100 {
			m.expect("rm -r", rm.cannotRemove(fmt.Sprint(i)), true)
			m.expect("xargs rm", script.fork().cannotRemove(fmt.Sprint(-1-i)), true)
			m.now += RefusalTime / 2
		}
		end(m, script)
		m.expect("a removal after "+name, script.fork().cannotRemove("next"), false)
	}
}

// In "rm -rv a | tee log" and "find a | tee log | xargs rm", rm removes nothing, whichever command calls first.
func TestPipeline(t *testing.T) {
	for _, c := range []struct{ teeStartsFirst, teeCallsFirst bool }{{false, false}, {false, true}, {true, false}, {true, true}} {
		m := newMachine(t)
		script := m.init.login(alice)
		script.fork().change(1)
		m.restart()
		m.now += time.Second
		startNow := func() *process { // within one tick of the clock
			now := m.now
			p := script.fork()
			p.Started = now
			m.now = now
			return p
		}
		rm := startNow()
		tee := startNow()
		if c.teeStartsFirst {
			rm, tee = tee, rm
		}
		if c.teeCallsFirst {
			m.expect("tee", tee.isRefused(), true)
			m.expect("a command that starts in the tick of the error", startNow().isRefused(), false)
		}
		for i := range 10 {
			m.expect("rm", rm.cannotRemove(fmt.Sprint(i)), true)
			tee.isRefused()
			m.now += RefusalTime / 2
		}
		m.now += RefusalTime
		m.expect("the next command", script.fork().cannotRemove("next"), false)
	}
}

// LO2 LO4: in "cp -a a b && git status && rm -r a", git does not use up the error of the script.
func TestIgnoredError(t *testing.T) {
	m := newMachine(t)
	script := m.init.login(alice)
	run := func(parent *process, program string, ignores bool) *process {
		p := parent.fork()
		p.Program = program
		p.ignores = ignores
		return p
	}
	script.fork().change(1)
	m.restart()
	m.expect("git status", run(script, "git", true).isRefused(), true)
	m.expect("the same again", run(script, "git", true).isRefused(), false)
	shell := run(script, "sh", true)
	m.expect("a shell", shell.isRefused(), true)
	m.expect("a command of that shell", run(shell, "touch", false).isRefused(), false)
	rm := run(script, "rm", false)
	for i := range 3 {
		m.expect("rm", rm.cannotRemove(fmt.Sprint(i)), true)
		m.now += RefusalTime / 2
	}
	m.expect("the next command", run(script, "cp", false).isRefused(), false)

	script.fork().change(1)
	m.restart()
	m.expect("git status after another loss", run(script, "git", true).isRefused(), true)
	m.expect("the script itself", script.isRefused(), true)
	m.expect("the command after it", run(script, "cp", false).isRefused(), false)

	script.fork().change(1)
	m.restart()
	server := run(script, "server", true)
	m.expect("a server in the background", server.isRefused(), true)
	m.now += RefusalTime
	m.expect("the command after it", run(script, "cp", false).isRefused(), true)
	m.expect("the server again", server.isRefused(), false)
}

// An ignored error stays with its job, whatever other jobs do, and across an upgrade of the mount.
func TestIgnoredErrorIsNotForgotten(t *testing.T) {
	for name, event := range map[string]func(*machine){
		"an upgrade": func(m *machine) {
			m.Close(false)
			m.restart()
		},
		"many other doubts": func(m *machine) {
			for user := range uint32(2 * maxDoubts) {
				p := m.init.login(2000 + user)
				p.ignores = true
				p.isRefused()
			}
		},
	} {
		m := newMachine(t)
		script := m.init.login(alice)
		told := m.init.login(alice)
		script.fork().change(1)
		told.fork().change(1)
		m.restart()
		told.fork().isRefused()
		git := script.fork()
		git.Program = "git"
		git.ignores = true
		git.isRefused()
		event(m)
		m.expect("the script after "+name, script.fork().isRefused(), true)
		m.expect("a job that had failed before "+name, told.fork().isRefused(), false)
		if len(m.refusals.doubts) > maxDoubts {
			t.Errorf("%d doubts after %s", len(m.refusals.doubts), name)
		}
	}
}

// tree has the directories 1 to 9, each below its half. The other inodes are files in their last digit.
func tree(ino ids.Ino) (parents []ids.Ino, isDir bool, _ error) {
	switch {
	case ino == 1:
		return nil, true, nil
	case ino < 10:
		return []ids.Ino{ino / 2}, true, nil
	}
	return []ids.Ino{ino % 10}, false, nil
}

// failedSyncs returns the directories whose sync by a new command fails.
func (p *process) failedSyncs() (dirs []ids.Ino) {
	for dir := ids.Ino(1); dir < 10; dir++ {
		if p.m.CheckDir(p.fork(), dir, tree) != nil {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// LO3: the directories above a lost change report it once to each user, and once more to the job that made it.
func TestSyncOfDirectory(t *testing.T) {
	m := newMachine(t)
	script := m.init.login(alice)
	others := []*process{m.init.login(bob), m.init.login(alice)}
	script.change(8)
	script.change(16)
	m.restart()
	script.fork().isRefused()
	if err := m.CheckDir(script, 1, func(ids.Ino) ([]ids.Ino, bool, error) { return nil, false, errs.Interrupted }); err == nil {
		t.Error("a sync succeeds although it cannot tell where the loss is")
	}
	for _, p := range append(others, script) {
		if got, want := p.failedSyncs(), []ids.Ino{1, 2, 3, 4, 6, 8}; !slices.Equal(got, want) {
			t.Errorf("the syncs of %v fail for process %d, want %v", got, p.ID, want)
		}
		m.restart()
		if got := p.failedSyncs(); got != nil {
			t.Errorf("the syncs of %v fail twice", got)
		}
	}
}

// LO5: exactly the changes that are not known to be durable count as lost.
func TestConfirmation(t *testing.T) {
	for name, c := range map[string]struct {
		calls func(m *machine, p *process)
		lost  bool
	}{
		"no change": {func(*machine, *process) {}, false},
		"a confirmation": {func(m *machine, p *process) {
			p.change(1)
			m.durable = m.submitted
			m.Sweep()
		}, false},
		"a sync while another job writes": {func(m *machine, p *process) {
			p.change(1)
			mark := m.Mark()
			m.init.login(bob).change(1)
			m.Synced(mark)
		}, false},
		"a change during a sync": {func(m *machine, p *process) {
			mark := m.Mark()
			p.change(1)
			m.Synced(mark)
		}, true},
		"no sync": {func(m *machine, p *process) {
			p.change(1)
			m.Sweep()
		}, true},
		"a change after the checkpoint": {func(m *machine, p *process) {
			p.change(1)
			m.Sweep()
			p.change(1)
			m.durable = 1
			m.Sweep()
		}, true},
		"another job's change after the checkpoint": {func(m *machine, p *process) {
			other := m.init.login(bob)
			p.change(1)
			m.Sweep()
			other.change(2)
			m.durable = 1
			m.Sweep()
		}, false},
		"a call under way": {func(m *machine, p *process) {
			m.Begin(m.JobOf(p), 1)
			m.Sweep()
		}, true},
		"a restart of the machine": {func(m *machine, p *process) {
			p.change(1)
			m.boot = "second"
		}, false},
		"a restart in another PID namespace": {func(m *machine, _ *process) {
			m.init.login(bob).change(1)
			m.pids = "other"
		}, true},
		"a rewind": {func(m *machine, _ *process) { m.Close(true) }, true},
	} {
		m := newMachine(t)
		p := m.init.login(alice)
		c.calls(m, p)
		m.restart()
		m.expect("after "+name, p.isRefused(), c.lost)
	}
}

// A job learns of a failed write from the file or from the Ledger. The directories report it in either case.
func TestWriteFailed(t *testing.T) {
	for _, closes := range []bool{false, true} {
		m := newMachine(t)
		script := m.init.login(alice)
		reported := m.WriteFailed(m.JobOf(script), 12, errs.NoSpace)
		if closes {
			reported(script.fork())
		}
		m.expect("the next command", script.fork().isRefused(), !closes)
		if err := m.CheckDir(script.fork(), 2, tree); errs.KindOf(err) != errs.NoSpace {
			t.Errorf("the sync of the directory returns %v", err)
		}
	}
}

// loggedIn gives a new process a login user.
func (p *process) loggedIn(user uint32) *process {
	p.LoginUser = user
	return p
}

// LO1: the writer and the remover may each be in a session of their own, and of any user.
func TestWriteFailsInOtherSession(t *testing.T) {
	commands := map[string]func(script *process) *process{
		"the script":   func(p *process) *process { return p },
		"a command":    (*process).fork,
		"setsid":       func(p *process) *process { return p.login(p.user) },
		"setsid su":    func(p *process) *process { return p.login(bob) },
		"sudo":         func(p *process) *process { return p.fork().login(0) },
		"xargs setsid": func(p *process) *process { return p.pipeline.login(bob) },
	}
	check := func(writer, remover string, login uint32, kind errs.Kind) {
		m := newMachine(t)
		script := m.init.login(alice).loggedIn(login)
		script.pipeline = script.fork()
		daemon := script.login(alice)
		written := m.JobOf(commands[writer](script))
		p := commands[remover](script) // starts before the write fails
		what := fmt.Sprintf("%s after %s, with the login user %d and %v", remover, writer, login, kind)
		m.expect(what+": follows", m.JobOf(p).Follows(written), true)
		m.expect(what+": an older session follows", m.JobOf(daemon).Follows(written), false)
		m.PageOutFailed(written, 0, 12, kind)
		m.restart()
		m.expect(what, p.isRefused(), true)
		m.expect(what+": an older session", daemon.isRefused(), false)
	}
	for writer := range commands {
		for remover := range commands {
			for _, login := range []uint32{alice, NoLogin} {
				check(writer, remover, login, errs.NoSpace)
				check(writer, remover, login, errs.OverQuota)
			}
		}
	}
}

// LO6: after any loss, nobody removes the source without an error, however the name has reached the remover. The other
// calls of other jobs succeed.
func TestLossStopsRemovalsOfOtherJobs(t *testing.T) {
	for cause, lose := range map[string]func(m *machine, writer *process){
		"a crash":        func(m *machine, p *process) { p.change(12) },
		"a failed write": func(m *machine, p *process) { m.WriteFailed(m.JobOf(p), 12, errs.NoSpace) },
		"a failed page":  func(m *machine, p *process) { m.PageOutFailed(m.JobOf(p), 0, 12, errs.NoSpace) },
		"a quota":        func(m *machine, p *process) { m.PageOutFailed(m.JobOf(p), 0, 12, errs.OverQuota) },
	} {
		m := newMachine(t)
		script := m.init.login(alice).loggedIn(alice)
		xargs := script.fork().login(bob)
		daemon := m.init.login(alice).loggedIn(alice)
		stranger := m.init.login(carol).loggedIn(carol)
		detached := m.init.login(alice).loggedIn(alice) // the script has started it with setsid -f
		lose(m, detached)
		m.restart()
		for name, job := range map[string]*process{"the script": script, "xargs": xargs, "a daemon": daemon} {
			what := fmt.Sprintf("after %s, %s", cause, name)
			m.expect(what+" writes", job.isRefused(), false)
			rm := job.fork()
			m.expect(what+" removes", rm.cannotRemove("a"), true)
			m.expect(what+" logs the error", rm.isRefused(), false)
			m.expect(what+" goes on removing", job.fork().cannotRemove("b"), true)
			m.now += RefusalTime
			m.expect(what+" tries again", job.fork().cannotRemove("a"), false)
		}
		m.expect("after "+cause+", another login user removes", stranger.cannotRemove("a"), cause != "a quota")
	}
}

// LO6: a database that shares the mount with a job that has lost a write can write and sync throughout.
func TestOtherJobKeepsWriting(t *testing.T) {
	m := newMachine(t)
	database := m.init.login(bob)
	truncationFails := func() bool { return m.Admit(database, Removal{Ino: 13}) != nil }
	m.WriteFailed(m.JobOf(m.init.login(alice)), 12, errs.NoSpace)
	for range 2 {
		m.expect("a write", database.isRefused(), false)
		m.expect("a truncation", truncationFails(), true)
	}
	m.now += RefusalTime
	m.expect("a later truncation", truncationFails(), false)
}

// LO6: a scratch file may be a source if it is older than the loss. But a program that has had its error can clean up.
func TestScratchFiles(t *testing.T) {
	m := newMachine(t)
	git := m.init.login(bob)
	fails := func(name string, created time.Duration) bool {
		return m.Admit(git, Removal{Ino: 1, Name: name, Scratch: true, Created: created}) != nil
	}
	before := m.Now()
	m.WriteFailed(m.JobOf(m.init.login(alice)), 12, errs.NoSpace)
	m.now += time.Millisecond
	m.expect("a newer file", fails("new.lock", m.Now()), false)
	m.expect("an empty directory", m.Admit(git, Removal{Ino: 1, Name: "dir", Harmless: true}) != nil, false)
	m.expect("an older file", fails("spool", before), true)
	m.expect("an older file after the error", fails("index.lock", before), false)
	m.expect("the refused file again", fails("spool", before), true)
	for i := range 5 {
		m.now += RefusalTime / 2
		m.expect("a long series of scratch files", fails(fmt.Sprint(i), before), false)
	}
	m.expect("another file after the series", git.cannotRemove("source"), true)
}

// LO4: "until rm -r dir; do sleep 1; done" ends at the second attempt, also if its first file is a scratch file.
func TestRemovalStartsAgainWithScratchFile(t *testing.T) {
	m := newMachine(t)
	script := m.init.login(bob)
	spool := Removal{Ino: 1, Name: "spool", Scratch: true, Created: m.Now()}
	m.WriteFailed(m.JobOf(m.init.login(alice)), 12, errs.NoSpace)
	for attempt := range 2 {
		rm := script.fork()
		m.expect("the scratch file", m.Admit(rm, spool) != nil, attempt == 0)
		m.expect("another file", rm.cannotRemove("source"), attempt == 0)
		m.now += time.Second
	}
}

// LO6: a writer that has got its error can clean up, and so can its script. The rest of its pipeline has heard nothing.
func TestWriterGetsItsError(t *testing.T) {
	m := newMachine(t)
	script := m.init.login(alice)
	xargs := script.fork()
	for range 2 * maxLosses {
		writer := script.fork()
		reported := m.WriteFailed(m.JobOf(writer), 12, errs.NoSpace)
		m.expect("the writer's fsync", writer.isRefused(), true)
		reported(writer)
		m.expect("the writer", writer.cannotRemove("copy"), false)
		m.expect("its script", script.fork().cannotRemove("copy"), false)
	}
	logger := xargs.fork()
	m.WriteFailed(m.JobOf(logger), 13, errs.NoSpace)(logger)
	m.restart()
	m.expect("a marker by the pipeline", xargs.fork().isRefused(), false)
	m.expect("a removal by the pipeline", xargs.fork().cannotRemove("source"), true)
	if n := len(m.state.Losses); n > maxLosses {
		t.Errorf("the Ledger has %d losses", n)
	}

	hidden := script.fork()
	hidden.hidden = true
	m.WriteFailed(m.JobOf(hidden), 12, errs.NoSpace)(hidden)
	m.expect("a hidden program writes", hidden.isRefused(), false)
}

// LO5 LO6: a mount that ends while a file may be mapped stops the next removals, and no other calls.
func TestMountEndsWithMappings(t *testing.T) {
	for event, tt := range map[string]struct {
		do   func(*machine)
		lost bool
	}{
		"a kill": {func(*machine) {}, true},
		"a stop": {func(m *machine) { m.Close(false) }, true},
		"a sync": {func(m *machine) { m.Synced(m.Mark()) }, true},
		"a live upgrade": {func(m *machine) {
			m.Close(false)
			m.restart()
			m.ResolveMappings(true)
		}, false},
		"a live upgrade that fails": {func(m *machine) {
			m.Close(false)
			m.restart()
			m.Close(false)
		}, true},
		"a live upgrade and a kill": {func(m *machine) {
			m.Close(false)
			m.restart()
			m.BeginMapping("file")
			m.ResolveMappings(true)
		}, true},
		"a close and a sync": {func(m *machine) {
			m.EndMapping("file")
			m.Synced(m.Mark())
		}, false},
		"a close and a stop": {func(m *machine) {
			m.EndMapping("file")
			m.Close(false)
		}, false},
	} {
		m := newMachine(t)
		script := m.init.login(alice)
		m.BeginMapping("file")
		tt.do(m)
		for range 2 {
			m.restart()
			m.ResolveMappings(false)
		}
		m.expect("a change after "+event, script.fork().isRefused(), false)
		m.expect("a removal after "+event, script.fork().cannotRemove("source"), tt.lost)
		if count := m.Summary().Count; count > 1 || (count == 1) != tt.lost {
			t.Errorf("%d losses after %s", count, event)
		}
	}
}

// LO6: a job that is still removing directories has not paused, so its refusals go on.
func TestHarmlessRemovalsProlongRefusal(t *testing.T) {
	m := newMachine(t)
	rm := m.init.login(bob)
	m.WriteFailed(m.JobOf(m.init.login(alice)), 12, errs.NoSpace)
	m.now += time.Millisecond
	m.expect("the first removal", rm.cannotRemove("first"), true)
	for _, dir := range []string{"a", "b"} {
		m.now += cacheTime * 9 / 10
		m.expect("an rmdir", m.Admit(rm, Removal{Ino: 1, Name: dir, Harmless: true}) != nil, false)
	}
	m.now += RefusalTime * 9 / 10
	m.expect("the next removal", rm.cannotRemove("source"), true)
}

// LO4: a job's write ends its refusals, also if the job keeps unlinking journals.
func TestWriteEndsRefusalBetweenJournals(t *testing.T) {
	m := newMachine(t)
	database := m.init.login(bob)
	m.WriteFailed(m.JobOf(m.init.login(alice)), 12, errs.NoSpace)
	m.now += time.Millisecond
	m.expect("the first removal", database.cannotRemove("first"), true)
	for range 4 * RefusalTime / (cacheTime / 2) {
		m.now += cacheTime / 2
		journal := Removal{Ino: 1, Name: "journal", Scratch: true, Created: m.now}
		m.expect("the unlink of a journal", m.Admit(database, journal) != nil, false)
		m.expect("a write", database.isRefused(), false)
	}
	m.expect("a later removal", database.cannotRemove("old"), false)
}

// LO4: however many programs keep running after their error, each of them can remove files again.
func TestManyDaemons(t *testing.T) {
	m := newMachine(t)
	var daemons []*process
	for range 2 * maxDoubts {
		daemons = append(daemons, m.init.login(bob))
	}
	m.WriteFailed(m.JobOf(m.init.login(alice)), 12, errs.NoSpace)
	for i, supervisor := range daemons {
		daemons[i] = supervisor.fork()
		daemons[i].ignores = true
	}
	for round := range 2 {
		m.now += RefusalTime
		refused := 0
		for _, daemon := range daemons {
			if daemon.cannotRemove("log") {
				refused++
			}
		}
		m.expect(fmt.Sprintf("%d removals in round %d", refused, round), refused > 0, round == 0)
	}
}

// LO4 LO6: other jobs get one error for each series of failed pages, also if its losses are merged.
func TestSeriesOfFailedPages(t *testing.T) {
	m := newMachine(t)
	operator := m.init.login(0)
	sleeper := m.init.login(0)
	program := m.init.login(alice)
	for series := range 2 {
		m.now += seriesPause
		for round := range 5 {
			m.now += seriesPause / 2
			m.PageOutFailed(m.JobOf(program), 0, ids.Ino(12+round), errs.NoSpace)
			m.expect(fmt.Sprintf("round %d of series %d", round, series), operator.fork().cannotRemove("a"), round == 0)
		}
	}
	for range 4 * maxLosses {
		m.now += RefusalTime
		m.PageOutFailed(m.JobOf(program), 0, 12, errs.NoSpace)
		program.fork().isRefused()
	}
	m.expect("a job that has slept through it all", sleeper.cannotRemove("a"), true)
	m.now += RefusalTime
	m.PageOutFailed(m.JobOf(program), program.fork().ID, 12, errs.NoSpace)
	m.expect("that job after the failure of another process", sleeper.cannotRemove("a"), true)
}

// LO1: a process that has started the writer belongs to its job, whoever has logged in since.
func TestWriteFailsUnderSupervisor(t *testing.T) {
	m := newMachine(t)
	supervisor := m.init.login(0)
	m.PageOutFailed(m.JobOf(supervisor.login(alice).loggedIn(alice)), 0, 12, errs.OverQuota)
	m.expect("the supervisor", supervisor.isRefused(), true)
}

// LO1: "ssh alice@host cp" and "ssh bob@host rm" may be two lines of a script. But no user can give an error to the
// logins of others, or to services, by exceeding a quota.
func TestFailedWriteStopsNewLogins(t *testing.T) {
	for name, start := range map[string]func(server *process, user uint32) *process{
		"ssh":           func(p *process, user uint32) *process { return p.login(user).loggedIn(user) },
		"ssh with sudo": func(p *process, user uint32) *process { return p.login(user).loggedIn(user).fork().login(0) },
		"cron":          func(p *process, user uint32) *process { return p.fork().loggedIn(user).login(user) },
	} {
		for _, kind := range []errs.Kind{errs.OverQuota, errs.NoSpace, errs.IO} {
			for _, next := range []uint32{alice, bob, NoLogin} {
				m := newMachine(t)
				server := m.init.login(0)
				m.PageOutFailed(m.JobOf(start(server, alice)), 0, 12, kind)
				for range maxLosses { // these absorb the first loss
					m.PageOutFailed(m.JobOf(start(m.init.login(0), carol)), 0, 12, kind)
				}
				what := fmt.Sprintf("%s of the login user %d after %v", name, next, kind)
				m.expect(what, start(server, next).isRefused(), next == alice || kind != errs.OverQuota)
			}
		}
	}
}

// A program may keep a file mapped for months. Its job and the directory report each series of failed pages.
func TestPageOutFailed(t *testing.T) {
	m := newMachine(t)
	script := m.init.login(alice)
	failPages := func() {
		for range 3 {
			m.PageOutFailed(m.JobOf(script), 0, 12, errs.NoSpace)
		}
	}
	for range 2 {
		failPages()
		m.expect("the next command", script.fork().isRefused(), true)
		m.expect("the one after it", script.fork().isRefused(), false)
	}
	for range 2 {
		failPages()
		m.expect("another user's sync", m.CheckDir(m.init.login(bob), 2, tree) != nil, true)
	}
	if count := m.Summary().Count; count != 4 {
		t.Errorf("%d losses, want 4", count)
	}
}

// LO4: while the pages of old mappings keep failing, an operator who logs in can make space. If they fail for a quota,
// no earlier loss comes back for other users.
func TestPagesKeepFailing(t *testing.T) {
	const attempts = 50
	for kind, most := range map[errs.Kind]int{errs.NoSpace: attempts / 2, errs.OverQuota: 1} {
		for _, c := range []struct{ files, roundsBeforeLogin int }{{1, 0}, {1, 2000}, {16, 0}, {maxLosses + 1, 10}} {
			m := newMachine(t)
			m.WriteFailed(m.JobOf(m.init.login(carol)), 9, errs.IO)
			program := m.init.login(alice).loggedIn(alice)
			mapping := m.JobOf(program)
			failPages := func() {
				m.now += RefusalTime
				mapping = m.Renew(mapping)
				for file := range ids.Ino(c.files) {
					m.PageOutFailed(mapping, 0, 10+file, kind)
				}
				m.expect("the program", program.fork().isRefused(), true)
			}
			for range c.roundsBeforeLogin {
				failPages()
			}
			operator := m.init.login(0).loggedIn(bob)
			refused := 0
			for i := range attempts {
				failPages()
				if operator.fork().cannotRemove(fmt.Sprint(i)) {
					refused++
				}
			}
			if refused > most {
				t.Errorf("with %v and %+v, %d of %d removals fail, want at most %d", kind, c, refused, attempts, most)
			}
		}
	}
}

// LO1: a failed page stops a command that has begun between the store and the page-out.
func TestPageFailsAfterStore(t *testing.T) {
	m := newMachine(t)
	program := m.init.login(alice)
	mapping := m.JobOf(program)
	m.now += time.Hour
	remover := program.fork().login(0)
	m.now += 2 * time.Second
	m.PageOutFailed(m.Renew(mapping), 0, 12, errs.NoSpace)
	m.expect("sudo", remover.isRefused(), true)
}

// No number of later losses makes the Ledger forget one, or grow without a limit.
func TestManyLosses(t *testing.T) {
	m := newMachine(t)
	crashed := m.init.login(alice)
	failed := m.init.login(alice)
	told := m.init.login(alice)
	crashed.change(2)
	told.change(2)
	m.restart()
	told.fork().isRefused()
	m.WriteFailed(m.JobOf(failed), 13, errs.NoSpace)
	for range 3 * maxLosses {
		m.WriteFailed(m.JobOf(m.init.login(bob)), 14, errs.NoSpace)
	}
	m.expect("a job that had its error before the failed writes", told.fork().isRefused(), false)
	for i := range ids.Ino(maxLosses + 2) {
		other := m.init.login(bob)
		for file := range ids.Ino(maxPlaces / maxLosses) {
			other.change(10*(1+i*maxPlaces+file) + 1)
		}
		m.restart()
	}
	m.expect("the job of the first crash", crashed.fork().isRefused(), true)
	m.expect("the job of the first failed write", failed.fork().isRefused(), true)
	if dirs := crashed.failedSyncs(); !slices.Contains(dirs, 2) || !slices.Contains(dirs, 3) {
		t.Errorf("only the syncs of %v fail", dirs)
	}
	if n := len(m.state.Losses); n > 2*maxLosses || len(m.state.Places.Changed) > maxPlaces {
		t.Errorf("the Ledger has %d losses and %d inodes", n, len(m.state.Places.Changed))
	}
}

// A journal that cannot be written, or whose last write was cut short, hides no loss.
func TestJournalFails(t *testing.T) {
	m := newMachine(t)
	p := m.init.login(alice)
	m.file.err = errs.NoSpace
	p.change(2)
	m.file.err = nil
	m.restart()
	m.expect("after a failed write", p.isRefused(), true)

	m = newMachine(t)
	p = m.init.login(alice)
	for ino := range ids.Ino(5) {
		m.init.login(bob).change(11 + ino)
	}
	m.Sweep()
	m.durable = m.submitted
	p.change(8)
	before := m.file.bytes
	m.Sweep()
	after := m.file.bytes
	for cut := range len(after) {
		m.file.bytes = slices.Concat(after[:cut], before[cut:])
		m.restart()
		m.expect(fmt.Sprint("after a write of ", cut, " bytes"), p.isRefused(), true)
		if !slices.Contains(p.failedSyncs(), 8) {
			t.Errorf("after a write of %d bytes, the sync succeeds", cut)
		}
	}
}

func FuzzJournal(f *testing.F) {
	m := newMachine(nil)
	p := m.init.login(alice)
	p.change(12)
	m.restart()
	p.failedSyncs()
	p.change(13)
	f.Add(m.file.bytes[headerSize:m.journal.notesAt], m.file.bytes[m.journal.notesAt:])
	f.Fuzz(func(t *testing.T, encodedState, notes []byte) {
		m := newMachine(t)
		m.file.bytes = append(appendEncoded(nil, encodedState), notes...) // no random input has a valid checksum
		m.restart()
		m.init.login(alice).failedSyncs()
	})
}
