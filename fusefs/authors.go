package fusefs

import (
	"context"
	"strconv"
	"strings"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// Operations that change a file carry their author, which dfs log shows. The author of a write is
// the caller that opened the handle, since the kernel may write pages back on another's behalf.

// authorOf returns the author of the changes that a request makes.
func (f *filesystem) authorOf(h *fuse.InHeader) ids.Author {
	return identify(ids.Author{Node: f.store.Self(), UID: h.Uid}, h.Pid)
}

// identify fills in the user ID if the kernel has not sent it; see fsOwner. The owner of a thread's
// directory in /proc is its effective user ID, and far cheaper to read than its status. A kernel thread
// appears as root whichever user it acts for, so it stays unknown. It has no memory.
func identify(a ids.Author, thread uint32) ids.Author {
	var st unix.Stat_t
	if a.UID == ids.UnknownUID && thread != 0 && unix.Stat("/proc/"+strconv.Itoa(int(thread)), &st) == nil &&
		(st.Uid != 0 || !strings.HasPrefix(procFile(thread, "statm"), "0 ")) {
		a.UID = st.Uid
	}
	return a
}

// withAuthor adds an author to an operation on a subgroup, if the operation takes one.
func withAuthor(sub ids.Subgroup, op []byte, a ids.Author) []byte {
	if sub == ids.Namespace {
		return namespace.WithAuthor(op, a)
	}
	return contents.WithAuthor(op, a)
}

// withCaller is withAuthor for the caller of a request, if ctx belongs to one.
func withCaller(ctx context.Context, sub ids.Subgroup, op []byte) []byte {
	c, ok := ctx.(*caller)
	if !ok || sub == ids.Namespace && !namespace.TakesAuthor(op) || sub != ids.Namespace && !contents.TakesAuthor(op) {
		return op
	}
	// The caller goes on using op, which withAuthor changes in place.
	return withAuthor(sub, append(make([]byte, 0, len(op)+16), op...), identify(c.author, c.thread))
}
