// Package fusefs is the mount: it answers the kernel's FUSE requests with operations on and queries of the
// replicated state machines, in the present and, by names like @t=-10m, in the past.
//
//	/dev/fuse <--> loop --> go-fuse's ProtocolServer --> filesystem --> Store (package shards)
//	                        takes requests apart          |   nodes     what the kernel knows, by number
//	                                                      |   handles   what is open
//	                                                      |   writes    of each file: answered, not delivered yet
//	                                                      +-- gatherer  makes one operation of small writes
//	                                                      +-- reaper    finishes off what was removed
//	                                                      +-- forgetter tells the kernel what others changed
//
// # The present
//
// Operations on names and attributes are answered when they are delivered, so every member has received them: most by whoever hears
// of that (begin.go, promise.go), others by a goroutine that waits. A write
// is submitted and answered; its result is taken when it comes, and whatever asks for the file's contents or
// attributes here waits for the file's pending writes first. Small writes to a file become one operation while the one
// before is under way (gather.go). The kernel is given no time to keep names of live files.
// Attributes of directories, and for a moment those of files, it may keep until an operation that may change them is
// acknowledged (grants.go). It asks for those of a file before it reads pages that it has (AUTO_INVAL_DATA); the first who
// asks after another node's change is answered when the kernel was told to forget the pages (forget.go), and if the file was cut, when it
// knows that (measure.go), so reads are as new as the Store's. Mapped pages are invalidated a moment after the change was delivered. Names of directories that are looked up
// all the time the kernel may use for some milliseconds, for which an operation that takes one away then waits (leases.go).
//
// With Config.Cache the kernel keeps names, attributes and listings for long, and is told of what other nodes change right after that is
// applied here (notifier.go).
//
// That something was read is noted by the rule of relatime, and told to the others within a second (atime.go). That a file was closed
// which somebody had written is told to those who watch within a tenth of that (closes.go).
//
// Permissions are checked by the kernel (default_permissions), which also gives users other numbers in idmapped mounts. Locks of files
// are held by the namespace, for all nodes; who waits for one waits there (locks.go). The kernel keeps locks of directories to itself:
// those hold on one node.
//
// # The past
//
// Names of the past are found by lookup in every live directory and are in no listing:
//
//	@t=SPEC, @v=VIEW.SEQ, @GMT-2026.11.22-10.42.05   the directory as of then
//	FILE@t=SPEC, FILE@v=VIEW.SEQ                       an entry of it as of then; a file really called so wins
//	@history/                                          the names that the directory has or had
//	@history/NAME/                                     the versions of NAME, by time, also of what had the name before
//	@snapshots/NAME/                                   in the root: the root as of a snapshot; mkdir makes one, rmdir removes it
//
// SPEC is a time in RFC 3339, in full or shortened (2026-11-22T10:42, in the node's zone if it has none; a space may stand for the T), unix
// seconds with a fraction, a span before now (-90s -10m -2h -3d -1w -1h30m), v=VIEW.SEQ, or the name of a snapshot.
// Days and weeks of a span are of 24 hours. What a name led a process to first it goes on to lead it to, for up to a
// tenth of the span (at least two seconds), so that a program that walks a tree sees one moment. What cannot be
// answered is ENOENT, and the log says why. No entry can get a name that begins with @t= or @v=, nor @history or
// @snapshots.
//
// Not every moment is kept (package retention). A name leads to the last one that is, at or before its time. What programs
// still use of a discarded moment is pinned on this node (moments). After
// reading as of a moment whoever answers looks whether it still is: if not, the answer is ESTALE, and the kernel, which
// keeps no name that leads into the past, looks it up again.
//
// The mount authorizes each access to history against the permissions of the time and the latest ones
// (history_access.go, history_rules.go). Historical inode numbers are hashes with the top bit set,
// the same on every node. docs/history.md describes the behaviour for users.
//
// A version in @history is the end of a run of writes through one handle. When one run of a file ends, so do the others on that
// node, and on other nodes when they hear of it (closes.go): who goes on writing begins a new one. The first operation of a run
// says so, and the history of the file's attributes keeps that (objects.Begin). A truncation by path is a run of its own. What only sets times, as
// touch(1) does, makes no version. What had another name before begins with a version at the moment of the rename. A directory has a
// version wherever its tree was left alone for a second. Of the time before everything is kept there is a version for each
// state that a kept moment sees.
//
// # Invariants
//
//	U1  every error passes through the table of errno.go once; a kind that is not there is EIO, and logged.
//	U2  what another node changed is seen by the next call that begins after the change was acknowledged; in a mapping
//	    it is seen as soon as a program asks for the file's attributes or gets a lock of it, or when the forgetter has got to
//	    it, some milliseconds later. A node without a majority shows nothing of the present but the root's own attributes (through).
//	U3  an open handle of the past, and an open directory from when it is first read or rewound, stay at their moment. Once it is
//	    not kept any more, contents of which this node has no copy may fail with ESTALE; a live directory goes on with what it has then.
//	U4  the past is read-only: EROFS.
//	U5  a node is known as long as the kernel has references to it or handles are open, and no longer.
//	U6  there is always a goroutine reading requests: one that may wait gives up its place, and one that does so
//	    unexpectedly loses it within moments. Each request is answered once.
//	U7  what a write, fsync or close of a handle returned without error, the error of an earlier write through it
//	    excepted, is delivered: by close at the latest. An error is told once to who writes or closes, and once to who syncs the
//	    file, through whichever handle. Pending writes of a file are bounded.
//	U8  @history shows a version for each run of writes and no others.
//	U9  an inode without a name is released only when it is not open here, and never opened again after that; its
//	    contents go when all nodes have released it but those missing for very long (Store.Members), whoever crashes meanwhile.
//	U10  a lock that was given to a program is freed when POSIX says so, at the latest when the handle that it was asked
//	     for through is closed, and when the node starts anew; nobody else has what it excludes until then,
//	     unless the node has been silent for long (Store.Silent). Then its mount is dead before it changes anything more.
//	U11  no program finds a directory by one number under another parent than where the kernel has it.
//	U12  a file handle of a live inode leads to it as long as it has a name, at every node and after every restart, and
//	     never to another.
//	U13  the kernel uses no attributes that are older than what any node shows: it is told to forget them before this node
//	     acknowledges or publishes what changes them, and keeps none for longer than this node may answer reads. Those of an
//	     open file it keeps only while it has no pages that are older.
//	U14  an atime that somebody has set is not overruled by what was read before that.
//	U15  the kernel uses no name of a directory that any node shows to be gone: the operation that takes it away is not
//	     acknowledged or published here while the kernel may use it without asking. A thread that takes its answer later
//	     than takenWithin is the exception.
//	U16  with Config.Cache, the kernel is told of all that another node changes, but of how many names an open file has left. It may
//	     show what was for that moment; U2, U13 and U15 hold for who opens a file or gets a lock of it, as to its contents.
//	U17  what this mount submits is in the order of its answers: what was gathered of a file comes before whatever was asked for after it.
//	    What is appended in one call stays in its order, though the kernel sends it in pieces, all at once.
//	U18  what a program appends past the page cache stays, though another changes the same page through a mapping here.
//	U19  when another Server takes over the mount, programs there see a pause and nothing else.
//	U20  history shows a caller only what the caller could reach at that time and has not been denied since.
//	U21  a relative symbolic link in history never leads the kernel to the present or to another time.
//	U22  before a directory was created, its history is that of the directory that had its path.
//	U23  inode numbers repeat in successive snapshots of one name, and otherwise differ between timestamps.
//	U24  what was stored through a mapping is submitted before this mount releases any lock, and otherwise within about
//	     writebackInterval. When a lock is granted, all mappings show what was submitted before its release.
//	U25  writing back a page of a file that another node writes too changes only the bytes that were changed here.
//	U26  the kernel moves a directory that another node has renamed, with the working directories and mounts below it.
//	U27  a file that another node executes cannot be opened for writing or truncated: ETXTBSY.
//
// Locks: nodeTable.mu, handleTable.mu, handle.mu, writes.mu, dirStream.mu, loop.mu, pieces.mu, lockers.mu and those of lockTable,
// promises, asking, reaper, forgetter, grants, leases, accesses, closes, moments, ruleTable, dirNames and limiter. dirStream.mu is held while the Store is
// asked and may be held around nodeTable.mu, recentDirs.mu and accesses.mu; writes.mu may be held around handle.mu, and edge.mu around
// whatever it takes to submit a write without waiting; no other two are held
// together, and none while waiting for the Store or the kernel. Only asking.telling, accesses.sending, closes.sending, lockers.ending and gatherer.sending are held
// meanwhile, and around others: no reader of requests waits for them, nor does READ, and WRITE only for the last, or for the first if it goes past
// the page cache. They are turns: who is being killed does not wait for his. grants.mu is held while the kernel is told to forget attributes, which waits for nobody.
// writeback.busy is a turn too, which READ and WRITE never wait for; writeback.mu may be held around twins.mu.
// A Server that hands over holds several together: nothing else goes on then. Server.turning may be held around all.
//
// A node has one Server at a time: mounting releases what the node had open before, taking over a mount does not (succession.go). Its owner calls
// Unmount and Wait, or Pause, before it closes the Store. The process that serves a mount must not map or execute files of it.
package fusefs
