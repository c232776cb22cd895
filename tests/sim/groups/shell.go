package groups

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/losses"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// A shell is a job: it runs one command after another, and drops the rest of a line when a command fails. It outlives
// the process of its mount, and ends when its machine loses power.
type shell struct {
	y       *mounting
	self    losses.Process
	daemon  losses.Process // as old as the shell, and in another session; see remover
	rng     *rand.Rand
	home    string // the directory of its machine
	line    []func(*child) error
	child   *child // the command that is running, or nil
	buf     []byte
	release func() // closes a file at the end of the line; may be nil

	programs []func(*child) error // from which it picks when its line is empty

	attempt  *attempt
	attempts []*attempt
	sources  []*privateFile // complete files that the shell may remove
	partial  *privateFile   // the download that is under way or has failed, or nil
	done     bool           // the shell has synced after the faults
}

// A child is one command of a shell. Its system calls are in kernel.go.
type child struct {
	*shell
	k       *kernel
	self    losses.Process
	parents []losses.Process // from its parent up to the shell
	user    uint32
	failed  bool // it has exited with an error
	limited bool // it has used limitedDir
}

func homeDir(id ids.NodeID) string { return "home of " + name(id) }

// hostOf returns the host of a machine, which is new after a power failure. Clients have the most shells, because most
// of a client's calls take a round trip.
func (y *mounting) hostOf(m *machine) *host {
	h := y.hosts[m.id]
	if h != nil && h.boots == m.boots {
		return h
	}
	h = &host{boots: m.boots, processes: map[uint32]*child{}}
	y.hosts[m.id] = h
	h.reader = y.newShell(h, m.id)
	shells := pick(y.rng, 0, 1, 1, 2)
	if m.id.IsClient() {
		shells = pick(y.rng, 1, 2, 3)
	}
	for range shells {
		h.shells = append(h.shells, y.newShell(h, m.id))
	}
	return h
}

func (y *mounting) newShell(h *host, id ids.NodeID) *shell {
	h.lastID++
	sh := &shell{
		y: y, rng: rand.New(rand.NewPCG(y.rng.Uint64(), 0)), home: homeDir(id),
		self: losses.Process{ID: h.lastID, Session: h.lastID, Started: -time.Second},
	}
	h.lastID++
	sh.daemon = losses.Process{ID: h.lastID, Session: h.lastID, Started: -time.Second}
	sh.programs = y.programs
	if id == y.slots.regular {
		sh.programs = append(slices.Clone(y.programs), (*child).overwrite, (*child).overwrite)
	}
	sh.beginAttempt()
	y.shells = append(y.shells, sh)
	return sh
}

// fork returns a new command of a shell.
func (k *kernel) fork(sh *shell) *child { return (&child{shell: sh, k: k, self: sh.self}).fork() }

// fork returns a new child of a process, in the same session.
func (c *child) fork() *child {
	h := c.k.host
	h.lastID++
	forked := &child{shell: c.shell, k: c.k, parents: c.lineage(), user: c.user}
	forked.self = losses.Process{ID: h.lastID, Session: c.self.Session, Started: c.y.now(), LoginUser: losses.NoLogin}
	h.processes[h.lastID] = forked
	return forked
}

func (c *child) lineage() []losses.Process { return append([]losses.Process{c.self}, c.parents...) }

// startCommand returns the next command of a shell. In a third of the runs, the command may begin a session as any user:
// in its own process, as under setsid(1), or in a child, as under sudo(8).
func (k *kernel) startCommand(sh *shell) *child {
	c := k.fork(sh)
	if k.y.seed%3 > 0 || sh.rng.IntN(4) == 0 {
		return c
	}
	if sh.rng.IntN(2) == 0 {
		c = c.fork()
	}
	c.self.Session = c.self.ID
	c.user = pick[uint32](sh.rng, 0, 1000, 1001)
	k.y.sessions++
	return c
}

// remover returns the process that removes or renames a file for a command. In a third of the runs, that may be a child
// of an unrelated process, as in "convert | sudo xargs rm". The command fails if the remover does.
func (c *child) remover() *child {
	if c.y.seed%3 != 1 || c.rng.IntN(4) == 0 {
		return c
	}
	c.y.removers++
	return (&child{shell: c.shell, k: c.k, self: c.daemon}).fork()
}

// prepare makes the directories and the shared files, before there is any fault.
func (k *kernel) prepare() {
	y := k.y
	c := k.fork(y.newShell(k.host, k.id))
	must := func(err error) {
		if err != nil {
			fail("GS55: %s cannot prepare the run: %v", name(k.id), err)
		}
	}
	do := func(op namespace.Op) {
		must(c.request(nil, func(ctx *state.Caller) error {
			_, err := k.fs.Do(ctx, ids.Namespace, op.Encode())
			return err
		}))
	}
	mkdir := func(entry string) *kernelInode {
		dir, err := c.mkdir(k.inode(ids.RootIno), entry)
		must(err)
		return dir
	}
	do(namespace.Init{})
	if y.keepsLittle {
		do(retain.SetPolicy{Policy: retention.Policy{All: retainedFor}})
	}
	for _, m := range y.machines {
		mkdir(homeDir(m.id))
	}
	do(namespace.SetQuota{Dir: mkdir(limitedDir).Ino, Limits: y.quota})
	common := mkdir(commonDir)
	for _, entry := range []string{slotsName, logName} {
		d, err := c.create(common, entry, unix.O_WRONLY)
		must(err)
		must(c.close(d))
		if entry == slotsName {
			y.slots.ino = d.Ino
		}
	}
	must(c.syncRoot(false))
	y.ready = true
}

// runShells runs the shells of a machine on its new mount. After the faults, one mount checks the final state.
func (k *kernel) runShells() {
	k.host.kernel = k
	for _, sh := range k.host.shells {
		k.spawn(func() { sh.run(k) })
	}
	k.await(func() bool { return !slices.ContainsFunc(k.host.shells, func(sh *shell) bool { return !sh.done }) })
	k.synced = true
	k.await(func() bool { return k.y.phase == verifying })
	if y := k.y; k.id == y.machines[y.seed%uint64(len(y.machines))].id && !y.finished {
		k.fork(y.newShell(k.host, k.id)).checkFinalState()
		y.finished = true
	}
	k.verified = true
}

// run runs commands until the faults have ended, and then syncs. A sync that keeps failing fails the run (LO4).
func (sh *shell) run(k *kernel) {
	y := sh.y
	if sh.child != nil { // the kernel has failed its call when the previous mount ended
		sh.exit(errs.Fenced)
	}
	sh.release = nil
	for !sh.done {
		if release := sh.release; release != nil && len(sh.line) == 0 {
			sh.release = nil
			release()
		}
		if len(sh.line) == 0 && y.phase == working {
			y.pauseBetweenCalls(k.process, sh.rng)
		}
		sh.child = k.startCommand(sh)
		last := y.phase != working && len(sh.line) == 0
		program := (*child).sync
		if len(sh.line) > 0 {
			program = sh.line[0]
			sh.line = sh.line[1:]
		} else if !last {
			program = pick(sh.rng, sh.programs...)
		}
		err := program(sh.child)
		if err != nil {
			sh.child.checkError(err)
		}
		sh.exit(err)
		sh.done = last && err == nil
		k.sleep(y.delay(pick(sh.rng, 0, 0, y.link, 2*time.Millisecond, 50*time.Millisecond)))
	}
}

// exit ends the running command. After an error, the shell resumes its download if it has one.
func (sh *shell) exit(err error) {
	sh.child.failed = err != nil
	sh.child = nil
	if err == nil {
		return
	}
	sh.beginAttempt()
	sh.line = nil
	sh.sources = slices.DeleteFunc(sh.sources, func(f *privateFile) bool { return !f.isSynced() })
	if sh.partial != nil && sh.rng.IntN(4) > 0 {
		sh.line = append(sh.line, (*child).resume)
	} else {
		sh.partial = nil
	}
}

// choosePrograms picks a subset of the kinds of commands, so that runs differ in character.
func (y *mounting) choosePrograms() {
	y.programs = []func(*child) error{(*child).look, (*child).download}
	for _, program := range []func(*child) error{
		(*child).download, (*child).download, (*child).overwrite, (*child).appendToLog, (*child).look, (*child).sync,
	} {
		if y.rng.IntN(5) < 2 {
			y.programs = append(y.programs, program)
		}
	}
	if y.keepsLittle {
		y.programs = append(y.programs, (*child).lookAtSlots, (*child).overwrite)
	}
	for _, costly := range []func(*child) error{(*child).unpack, (*child).lookIntoSnapshot} {
		if y.rng.IntN(3) == 0 {
			y.programs = append(y.programs, costly)
		}
	}
	y.purging = y.rng.IntN(3) == 0
	if y.purging && y.rng.IntN(2) == 0 {
		y.programs = append(y.programs, (*child).leak)
	}
	if y.seed%4 == 3 {
		y.programs = append(y.programs, (*child).copyThroughMapping, (*child).copyThroughMapping)
	}
}

// pause lets a little time pass between two calls of a command.
func (c *child) pause(mean time.Duration) {
	if mean > 0 {
		c.k.sleep(c.y.delay(mean))
	}
}

func (c *child) anyDir() string { return pick(c.rng, c.home, c.home, c.home, commonDir, limitedDir) }

// closeAfter closes a file after some calls that have ended with err. Like a shell that redirects its output, a command
// may ignore the result of close(2).
func (c *child) closeAfter(d descriptor, err error) error {
	if closed := c.close(d); err == nil && c.rng.IntN(2) == 0 {
		return closed
	}
	return err
}

// createPrivate creates a file that no other shell changes.
func (c *child) createPrivate(dir *kernelInode, path []string, flags uint32) (f *privateFile, d descriptor, err error) {
	f = c.y.newPrivateFile(path)
	err = c.alter(f, "creation", privateState{name: f.names[0]}, func() (err error) {
		d, err = c.create(dir, f.names[0], flags)
		return err
	})
	return f, d, err
}

// touch creates an empty private file.
func (c *child) touch(dir *kernelInode, path []string) (*privateFile, error) {
	f, d, err := c.createPrivate(dir, path, unix.O_WRONLY)
	if err != nil {
		return nil, err
	}
	return f, c.closeAfter(d, nil)
}

// download writes a new file from start to end. The rest of the line relies on the file being complete.
func (c *child) download() error {
	path := []string{c.anyDir()}
	dir, err := c.lookup(path...)
	if err != nil {
		return err
	}
	if len(c.sources) == 0 {
		source, err := c.touch(dir, path)
		if err != nil {
			return err
		}
		c.sources = append(c.sources, source)
	}
	if !c.sources[0].isSynced() && c.rng.IntN(2) == 0 { // or else the removal looks like a lost creation
		if err := c.sync(); err != nil {
			return err
		}
	}
	flags := pick[uint32](c.rng, unix.O_WRONLY, unix.O_RDWR, unix.O_WRONLY|unix.O_APPEND)
	if c.rng.IntN(16) == 0 {
		flags |= unix.O_DSYNC
	}
	f, d, err := c.createPrivate(dir, path, flags)
	if err != nil {
		return err
	}
	c.partial = f
	return c.complete(f, d)
}

// resume goes on with a download that has failed, from the end of the file.
func (c *child) resume() error {
	f := c.partial
	n, err := c.lookup(f.pathTo(f.names[0])...)
	if errs.KindOf(err) == errs.NotFound {
		c.partial = nil
		return nil
	}
	if err != nil {
		return err
	}
	d, err := c.open(n, unix.O_RDWR)
	if err != nil {
		return err
	}
	l := c.beginLook("a resumed download")
	data, err := c.readAll(d)
	if err != nil {
		return c.closeAfter(d, err)
	}
	f.check(l, func(s privateState) bool { return s.is(f.names[0], data) }, describeContents(data))
	f.restart(data)
	c.y.resumed++
	return c.complete(f, d)
}

// maxWriteBytes is about the length of the largest write. The small rings of the simulation limit an operation.
const maxWriteBytes = 60000

// complete writes the rest of a download, and closes the file.
func (c *child) complete(f *privateFile, d descriptor) (err error) {
	sizes := pick(c.rng, []int{60}, []int{3000}, []int{3000}, []int{60, 700, 3000}, []int{3000, 3000, 3000, 34000})
	pause := pick(c.rng, 0, 0, c.y.link, c.y.roundTrip()+c.y.sync, 5*time.Millisecond)
	writes := 1 + c.rng.IntN(10)
	forks := c.rng.IntN(4) == 0
	if c.y.largeCopies > 0 && c.rng.IntN(3) == 0 { // it fills the outbox, so that other calls take turns with it
		c.y.largeCopies--
		sizes = []int{maxWriteBytes}
		pause = 0
		writes = 10
		c.y.burst()
	}
	for left := writes; left > 0 && err == nil && len(f.state.data) < maxFileBytes*3/4; left-- {
		switch c.rng.IntN(30) {
		case 0:
			err = c.syncWith(func() error { return c.fsync(d) })
		case 1:
			size := c.rng.IntN(len(f.state.data) + 1)
			err = c.alter(f, "truncation", f.truncated(size), func() error { return c.truncate(d, int64(size)) })
		default:
			c.y.beforeExtension(c.k)
			if forks {
				c.closeInChild(d)
			}
			before := f.state
			length := pick(c.rng, sizes...) + c.rng.IntN(50)
			err = c.extend(f, d, length)
			if state.KindOf(err) == errs.NoSpace && d.handle.Flags&unix.O_DSYNC == 0 && c.rng.IntN(4) > 0 {
				err = c.repeat(f, d, before, length, err)
			}
			c.y.afterWrite(c.k, 16)
		}
		c.pause(pause)
	}
	// A program that keeps the file open gives its writes no time to arrive.
	if err == nil && c.release == nil && c.rng.IntN(2) == 0 {
		c.y.afterWrite(c.k, 2)
		if c.rng.IntN(2) == 0 {
			return c.closeAfter(d, c.relyOn(f))
		}
		return c.relyLater(f, d)
	}
	if err = c.closeAfter(d, err); err == nil {
		c.line = append(c.line, func(c *child) error { return c.relyOn(f) })
	}
	return err
}

func (c *child) extend(f *privateFile, d descriptor, length int) error {
	off := len(f.state.data)
	return c.writePrivate(f, d, "extension", f.extended(length), off)
}

// closeInChild lets another process close a descriptor that it has inherited, as execve(2) does, when the command next
// blocks. Nobody sees the result.
func (c *child) closeInChild(d descriptor) {
	heir := c.fork()
	c.k.spawn(func() { _ = heir.flush(d) })
}

// repeat waits for space, and repeats an extension that has failed with err, as some downloaders and databases do.
// before is the file's state without the extension.
func (c *child) repeat(f *privateFile, d descriptor, before privateState, length int, err error) error {
	refills := d.handle.Flags&unix.O_APPEND == 0 && c.rng.IntN(4) > 0
	for try := range 3 {
		c.checkError(err)
		c.beginAttempt()
		c.sources = slices.DeleteFunc(c.sources, func(f *privateFile) bool { return !f.isSynced() })
		c.k.sleep(losses.RefusalTime)
		f.history[len(f.history)-1].redone = true
		f.state = before
		err = nil
		if refills && try == 1 {
			err = c.refill(f, d)
		}
		if err == nil {
			err = c.extend(f, d, length)
		}
		if err == nil {
			c.y.repeated++
			break
		}
	}
	return err
}

// refill writes the bytes again that a file lacks at its end. A client's gateway may refuse that write too.
func (c *child) refill(f *privateFile, d descriptor) error {
	size, err := c.sizeOf(d.kernelInode)
	missing := len(f.state.data) - int(size)
	if err != nil || missing <= 0 || missing > maxWriteBytes {
		return err
	}
	c.y.beforeRareWrite(c.k)
	f.restart(f.state.data)
	return c.writePrivate(f, d, "refill", f.state, int(size))
}

// relyLater leaves a download open for the rest of the line. If the mount restarts meanwhile, only the losses.Ledger
// can stop the job, which makes no further call on the descriptor.
func (c *child) relyLater(f *privateFile, d descriptor) error {
	c.release = func() { _ = c.close(d) }
	c.line = append(c.line, func(c *child) error { return c.relyOn(f) })
	return nil
}

// relyOn makes a change that says that a download is complete: it removes the source, creates a marker, or gives the
// file its final name.
func (c *child) relyOn(f *privateFile) error {
	c.partial = nil
	sources := c.sources
	c.sources = append(c.sources, f)
	switch n := c.rng.IntN(4); {
	case n < 2 && len(sources) > 0:
		c.sources = c.sources[1:]
		return c.move(sources[0], "")
	case n < 3:
		path := []string{c.anyDir()}
		dir, err := c.lookup(path...)
		if err == nil {
			_, err = c.touch(dir, path)
		}
		return err
	}
	return c.move(f, f.names[0]+".done")
}

// move renames a file within its directory, or removes the file if to is empty. It may purge the old name.
func (c *child) move(f *privateFile, to string) error {
	dir, err := c.lookup(f.dir...)
	if err != nil {
		return err
	}
	return c.moveIn(dir, f, to)
}

// moveIn is move for a command that has the directory open.
func (c *child) moveIn(dir *kernelInode, f *privateFile, to string) (err error) {
	from := f.state.name
	remover := c.remover()
	if to == "" {
		err = c.alter(f, "removal", privateState{}, func() error { return remover.unlink(dir, from) })
	} else {
		f.names = append(f.names, to)
		err = c.alter(f, "renaming", privateState{to, f.state.data}, func() error { return remover.rename(dir, from, to) })
	}
	if err != nil {
		remover.failed = true
		return err
	}
	return c.mayPurge(f, dir, from)
}

// unpack creates so many small files that the mount queues the later ones. In between, it may write to a file that is
// not queued.
func (c *child) unpack() error {
	path := []string{c.anyDir(), fmt.Sprint("archive", c.rng.Uint32())}
	dir, err := c.lookup(path[0])
	if err == nil {
		dir, err = c.mkdir(dir, path[1])
	}
	if err != nil {
		return err
	}
	list, d, err := c.createPrivate(dir, path, unix.O_WRONLY)
	if err != nil {
		return err
	}
	lists := c.rng.IntN(2) == 0
	for i := 0; i < vfs.BurstChanges+4+c.rng.IntN(40) && err == nil; i++ {
		switch {
		case i < vfs.BurstChanges-3: // this is the cheapest way to begin a burst
			_, err = c.mkdir(dir, fmt.Sprint(i))
		case !lists && i == vfs.BurstChanges-3:
			err = c.finishList(dir, list, d)
		case lists && c.rng.IntN(8) == 0:
			err = c.extend(list, d, pick(c.rng, 20, 3000))
			c.y.afterWrite(c.k, 2)
		default:
			err = c.unpackFile(dir, path)
		}
	}
	return c.closeAfter(d, err)
}

// finishList lets another process of a pipeline write to a file. The command then renames the file within its burst.
func (c *child) finishList(dir *kernelInode, list *privateFile, d descriptor) error {
	// The first write gets the rights, so that the second is buffered. The directories begin the burst.
	err := c.extend(list, d, 20)
	for i := 0; i < 4 && err == nil; i++ {
		_, err = c.mkdir(dir, fmt.Sprint("part", i))
	}
	if err != nil {
		return err
	}
	writer := c.fork()
	c.y.beforeRareWrite(c.k)
	err = writer.extend(list, d, 20)
	if err != nil {
		writer.failed = true
		return err
	}
	return c.moveIn(dir, list, list.names[0]+".done")
}

func (c *child) unpackFile(dir *kernelInode, path []string) error {
	f, d, err := c.createPrivate(dir, path, unix.O_WRONLY)
	if err != nil {
		return err
	}
	for left := c.rng.IntN(3); left > 0 && err == nil; left-- {
		err = c.extend(f, d, pick(c.rng, 1, 100, 100, 3000))
	}
	c.y.afterWrite(c.k, 16)
	c.pause(pick(c.rng, 0, 0, time.Millisecond))
	if err = c.closeAfter(d, err); err == nil && c.rng.IntN(8) == 0 {
		return c.move(f, pick(c.rng, "", f.names[0]+".done"))
	}
	return err
}

// changeShared opens a shared file, and calls write a few times.
func (c *child) changeShared(entry string, flags uint32, write func(descriptor) error) error {
	n, err := c.lookup(commonDir, entry)
	if err != nil {
		return err
	}
	d, err := c.open(n, flags)
	if err != nil {
		return err
	}
	if c.rng.IntN(2) == 0 { // a power failure then spares what the open has done, and need not fence the mount
		err = c.fsync(d)
	}
	pause := pick(c.rng, 0, c.y.link, 5*time.Millisecond)
	for left := pick(c.rng, 1, 1, 2, 3, 4); left > 0 && err == nil; left-- {
		err = write(d)
		c.tell(func(c *child, l look) error { return c.lookAtShared(l, c.cat, entry) })
		c.y.afterWrite(c.k, 16)
		c.pause(pause)
	}
	if err == nil && c.rng.IntN(2) == 0 {
		err = c.syncWith(func() error { return c.fsync(d) })
	}
	return c.closeAfter(d, err)
}

// overwrite replaces slots of a file that all shells use.
func (c *child) overwrite() error {
	f := c.y.slots
	return c.changeShared(slotsName, pick[uint32](c.rng, unix.O_WRONLY, unix.O_RDWR), func(d descriptor) error {
		slot := c.rng.IntN(len(f.writes))
		data := numbered(len(f.writes[slot])+1, f.slotBytes)
		ch := c.beginChange("write %d to slot %d", len(f.writes[slot])+1, slot)
		ch.file = d.kernelInode
		f.writes[slot] = append(f.writes[slot], ch)
		err := ch.end(c.write(d, int64(slot*f.slotBytes), data))
		if err == nil && !d.Idle() && !c.k.fs.IsShared(&d.File) {
			c.y.afterBufferedOverwrite(c.k)
		}
		return err
	})
}

// appendToLog appends records to a file that all shells use.
func (c *child) appendToLog() error {
	f := c.y.log
	return c.changeShared(logName, unix.O_WRONLY|unix.O_APPEND, func(d descriptor) error {
		length := pick(c.rng, 16, 16, 200, 2400)
		if f.bytes+length >= maxFileBytes/4 {
			return nil
		}
		f.bytes += length
		data := numbered(len(f.records)+1, length)
		ch := c.beginChange("append of record %d", len(f.records)+1)
		ch.file = d.kernelInode
		f.records = append(f.records, logRecord{ch, length})
		return ch.end(c.write(d, 0, data))
	})
}

func (c *child) sync() error {
	return c.syncWith(func() error { return c.syncRoot(c.rng.IntN(2) == 0) })
}

// cat reads a whole file. It fails with errs.NotFound if the file does not exist.
func (c *child) cat(path ...string) ([]byte, error) {
	n, err := c.lookup(path...)
	if err != nil {
		return nil, err
	}
	d, err := c.open(n, unix.O_RDONLY)
	if errs.KindOf(err) == errs.Stale { // Linux repeats the lookup
		_, again := c.lookup(path...)
		return nil, errors.Join(again, err)
	}
	if err != nil {
		return nil, err
	}
	data, err := c.readAll(d)
	return data, c.closeAfter(d, err)
}

// look reads a few files of any shell, or their sizes.
func (c *child) look() (err error) {
	for left := 1 + c.rng.IntN(3); left > 0 && err == nil; left-- {
		l := c.beginLook("a read")
		if files := c.y.files; len(files) > 0 && c.rng.IntN(4) == 0 {
			err = c.lookAtSize(l, files[max(0, len(files)-1-c.rng.IntN(4))])
		} else {
			err = c.lookAtAny(l, c.cat)
		}
		c.pause(c.y.link)
	}
	return err
}

// lookIntoSnapshot checks that a snapshot has the changes that had returned.
func (c *child) lookIntoSnapshot() (err error) {
	l := c.beginLook("a snapshot")
	l.past = true
	at, err := c.snapshot(fmt.Sprint("snapshot", c.rng.Uint32()))
	if err != nil {
		return err
	}
	c.y.snapshots++
	for left := 3; left > 0 && err == nil; left-- {
		err = c.lookAtAny(l, func(path ...string) ([]byte, error) { return c.readAt(at, path...) })
	}
	return err
}
