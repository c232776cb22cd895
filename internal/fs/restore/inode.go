package restore

import (
	"cmp"
	"context"
	"sync"

	"dfs/internal/fs/command"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// inodeState is all that a restore knows of an inode in one state of the filesystem.
type inodeState struct {
	namespace.Inode // with the effective times
	ino             ids.Ino
	at              hlc.Timestamp // hlc.Latest for a live inode
	perm            namespace.Permission
	xattrs          map[string]string
	contents        contents.Attr
	rows            index.Reader // the data shard of a regular file
}

// A loader reads inodes, live or historical. It is safe for concurrent use.
type loader struct {
	files *vfs.FileReader
	c     *command.Call
	// now is not fixed at a timestamp, which garbage collection might discard during a long plan.
	now     index.Reader
	readers sync.Map // from a readerKey to its *sharedReader
}

type readerKey struct {
	sub ids.Subgroup
	at  hlc.Timestamp
}

// A sharedReader is the result of loader.reader for one readerKey.
type sharedReader struct {
	ready chan struct{} // closed once the other fields are set
	rows  index.Reader
	err   error
}

// reader returns the state of a subgroup at a timestamp, or the current one for hlc.Latest. It waits for
// each state only once.
func (l *loader) reader(sub ids.Subgroup, at hlc.Timestamp) (index.Reader, error) {
	if sub == ids.Namespace && at == hlc.Latest {
		return l.now, nil
	}
	stored, asked := l.readers.LoadOrStore(readerKey{sub, at}, &sharedReader{ready: make(chan struct{})})
	r := stored.(*sharedReader)
	if asked {
		_ = l.c.Store.Scheduler().Wait(context.Background(), r.ready) // the first caller watches the context
		return r.rows, r.err
	}
	defer close(r.ready)
	if at == hlc.Latest {
		r.rows, r.err = l.c.Reads.Latest(l.c.Ctx, sub)
	} else {
		r.rows, r.err = l.c.Reads.AsOf(l.c.Ctx, sub, at)
	}
	return r.rows, r.err
}

// load reads an inode. It fails with errs.NotFound if that does not exist, or is no longer retained.
func (l *loader) load(ino ids.Ino, at hlc.Timestamp) (*inodeState, error) {
	s, err := l.read(ino, at)
	if err != nil {
		return nil, err
	}
	size := command.ItemBytes + len(s.Target)
	for name, value := range s.xattrs {
		size += len(name) + len(value)
	}
	l.c.Hold(size)
	return s, l.c.CheckHeld()
}

// read is load for an inode that the plan does not keep, so that it does not count against the memory of the call.
func (l *loader) read(ino ids.Ino, at hlc.Timestamp) (*inodeState, error) {
	names, err := l.reader(ids.Namespace, at)
	if err != nil {
		return nil, err
	}
	s := &inodeState{ino: ino, at: at}
	if s.Inode, err = namespace.Stat(names, ino); err != nil {
		return nil, err
	}
	s.perm = namespace.PermissionOf(names, ino, &s.Inode)
	if s.XattrBytes > 0 {
		all, _ := namespace.ListXattr(names, ino)
		s.xattrs = make(map[string]string, len(all))
		for _, name := range all {
			value, _ := namespace.GetXattr(names, ino, name)
			s.xattrs[name] = string(value)
		}
	}
	if s.Type() == namespace.Regular {
		if s.rows, err = l.contentsOf(s); err != nil {
			return nil, err
		}
		s.contents, _ = contents.Stat(s.rows, ino)
		s.Atime, s.Mtime, s.Ctime = s.contents.Times(s.Atime, s.Mtime, s.Ctime)
	}
	return s, nil
}

// contentsOf returns a state of a regular file's shard. For a live file, that has the writes which another
// mount has buffered. A restore could otherwise take the file for unchanged.
func (l *loader) contentsOf(s *inodeState) (index.Reader, error) {
	file := namespace.FileRef{Home: s.Home, Ino: s.ino}
	if s.at == hlc.Latest && namespace.OthersHave(l.now, file, namespace.MayBuffer, l.c.Store.Self()) {
		return l.files.Contents(l.c.Ctx, &vfs.File{Ino: s.ino})
	}
	return l.reader(l.c.Store.DataShard(s.ino), s.at)
}

// each calls read for each index below count. The calls are concurrent, because they may wait for other nodes.
func (l *loader) each(count int, read func(i int) error) error {
	return cmp.Or(state.InParallel(l.c.Store.Scheduler(), count, read), l.c.Ctx.Err())
}

// quotaOf returns the quota that a live inode is charged to, or 0. An inode may refer to one that was removed.
func (l *loader) quotaOf(s *inodeState) ids.Quota {
	return namespace.Innermost(l.now, s.Quota)
}
