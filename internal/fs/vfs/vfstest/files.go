package vfstest

import (
	"cmp"
	"path"
	"strconv"
	"strings"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/losses"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// Run changes files as another mount would, and returns a timestamp that shows the result. The
// commands of the script are separated by semicolons, and their paths start at the root:
//
//	mkdir PATH | write PATH TEXT | symlink PATH TARGET | ln FROM TO | mv FROM TO | rm PATH
//	chmod PATH OCTAL | chown PATH UID | swap PATH PATH | quota PATH FILES | rmtree PATH
//
// write creates the file if necessary, and replaces its contents in one write run. New inodes belong to
// root, and have the modes 0755 and 0644. A quota covers only the direct entries of its directory.
// rmtree removes a directory and all below it in one batch, as rm -r does in a burst.
func (s *Store) Run(t testing.TB, script string) hlc.Timestamp {
	t.Helper()
	return s.RunAs(t, ids.Author{}, script)
}

// RunAs is like Run, and records an author of the changes to the namespace.
func (s *Store) RunAs(t testing.TB, author ids.Author, script string) hlc.Timestamp {
	t.Helper()
	for command := range strings.SplitSeq(script, ";") {
		args := append(strings.Fields(command), "")
		s.run(t, author, args[0], args[1], args[2])
	}
	return s.Mark()
}

func (s *Store) run(t testing.TB, author ids.Author, verb, target, arg string) {
	t.Helper()
	do := func(op namespace.Op) { s.Must(ids.Namespace, namespace.WithAuthor(op.Encode(), author)) }
	number := func(base int) uint32 {
		n, err := strconv.ParseUint(arg, base, 32)
		if err != nil {
			t.Fatal(err)
		}
		return uint32(n)
	}
	dir := s.InoAt(t, path.Dir(target))
	name := path.Base(target)
	ino, typ, _ := namespace.Lookup(s.Rows(ids.Namespace), dir, name)
	switch verb {
	case "mkdir":
		do(namespace.Create{Parent: dir, Name: name, Mode: namespace.Directory.Mode() | 0o755})
	case "symlink":
		do(namespace.Create{Parent: dir, Name: name, Mode: namespace.Symlink.Mode(), Target: arg})
	case "write":
		if ino == 0 {
			do(namespace.Create{Parent: dir, Name: name, Mode: namespace.Regular.Mode() | 0o644})
			ino = s.InoAt(t, target)
		}
		s.Must(s.DataShard(ino), contents.Begin(contents.Write{Ino: ino}.Encode()), []byte(arg))
		s.Must(s.DataShard(ino), contents.Truncate{Ino: ino, Size: int64(len(arg))}.Encode())
	case "ln":
		do(namespace.Link{Ino: ino, Parent: s.InoAt(t, path.Dir(arg)), Name: path.Base(arg)})
	case "mv", "swap":
		op := namespace.Rename{
			OldParent: dir, OldName: name, NewParent: s.InoAt(t, path.Dir(arg)), NewName: path.Base(arg),
		}
		if verb == "swap" {
			op.Flags = namespace.RenameExchange
		}
		do(op)
	case "quota":
		do(namespace.SetQuota{Dir: ino, Limits: namespace.Limits{Files: uint64(number(10))}})
		do(namespace.Inherit{Dir: ino})
		inode, _ := namespace.Stat(s.Rows(ids.Namespace), ino)
		do(namespace.Inherited{Quota: inode.Quota})
	case "rm":
		if typ == namespace.Directory {
			do(namespace.Rmdir{Parent: dir, Name: name})
		} else {
			do(namespace.Unlink{Parent: dir, Name: name})
		}
	case "rmtree":
		s.removeTree(author, dir, name)
	case "chmod":
		do(namespace.SetAttr{Ino: ino, Valid: namespace.AttrMode, Mode: number(8)})
	case "chown":
		do(namespace.SetAttr{Ino: ino, Valid: namespace.AttrUID, UID: number(10)})
	default:
		t.Fatalf("unknown command %q", verb)
	}
}

// removeTree carries out the command rmtree. The holder is the author's node, or else Other.
func (s *Store) removeTree(author ids.Author, parent ids.Ino, name string) {
	author.Node = cmp.Or(author.Node, Other)
	holder := namespace.Holder{Node: author.Node, Incarnation: 1}
	batch := namespace.Batch{Holder: holder}
	var dirs []ids.Ino
	var remove func(parent ids.Ino, name string)
	remove = func(parent ids.Ino, name string) {
		var op namespace.Op = namespace.Unlink{Parent: parent, Name: name}
		if ino, typ, _ := namespace.Lookup(s.Rows(ids.Namespace), parent, name); typ == namespace.Directory {
			op = namespace.Rmdir{Parent: parent, Name: name}
			dirs = append(dirs, ino)
			namespace.List(s.Rows(ids.Namespace), ino, "", func(name string, _ ids.Ino, _ namespace.Type) bool {
				remove(ino, name)
				return true
			})
		}
		step := namespace.Step{Op: namespace.WithAuthor(op.Encode(), author), Called: int64(s.Physical())}
		batch.Steps = append(batch.Steps, step)
	}
	remove(parent, name)
	s.Must(ids.Namespace, namespace.Acquire{Holder: holder, Begin: true, Needed: []ids.Ino{parent}, Likely: dirs}.Encode())
	s.Must(ids.Namespace, batch.Encode())
	s.Must(ids.Namespace, namespace.Return{Holder: holder, Delegation: true}.Encode())
}

// Users is a state.Threads in which the number of a thread is its user ID, and no thread gets a signal.
type Users struct{}

// Killed implements state.Threads.
func (Users) Killed(uint32) bool { return false }

// AskedToStop implements state.Threads.
func (Users) AskedToStop(uint32) bool { return false }

// Children returns 0.
func (Users) Children(uint32) uint64 { return 0 }

// RunDelay returns 0.
func (Users) RunDelay(uint32) time.Duration { return 0 }

// Session hides all sessions.
func (Users) Session(uint32) (uint32, bool) { return 0, false }

// Lineage hides all processes.
func (Users) Lineage(uint32) []losses.Process { return nil }

// Watch hides how processes end.
func (Users) Watch(uint32) func() bool { return nil }

// Process implements state.Threads.
func (Users) Process(uint32) uint32 { return 0 }

// UID implements state.Threads.
func (Users) UID(thread uint32) uint32 { return thread }

// Credentials implements state.Threads. User 0 has all capabilities.
func (Users) Credentials(thread uint32) state.Credentials {
	c := state.Credentials{Identified: true, UID: thread, Groups: []uint32{thread}}
	if thread == 0 {
		c.Caps = 1<<64 - 1
		c.Override = true
	}
	return c
}

// Caller returns the context of a request by a user.
func (s *Store) Caller(t testing.TB, uid uint32) *state.Caller {
	callers := &state.Callers{Store: s, Threads: Users{}}
	return callers.New(t.Context(), t.Context().Done(), state.Origin{Thread: uid, UID: uid})
}
