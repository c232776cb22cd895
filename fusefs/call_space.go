package fusefs

import (
	"cmp"
	"os"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/usage"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

func init() {
	handleCall(mountcall.Usage, (*filesystem).callUsage)
	handleCall(mountcall.SetKeep, (*filesystem).callSetKeep)
	handleCall(mountcall.SetQuota, (*filesystem).callSetQuota)
}

// findLiveDir returns the current namespace and the directory at a request's path. If the last
// component is not a directory, it returns the one before, and that component.
func (f *filesystem) findLiveDir(c *call, path string) (r index.Reader, dir ids.Ino, last string, err error) {
	names, err := splitPath(path)
	if err == nil {
		r, err = f.reads.Latest(c.ctx, ids.Namespace)
	}
	if err != nil {
		return nil, 0, "", err
	}
	found, err := f.walkLive(c, r, names)
	switch depth := len(names); {
	case err != nil:
		return nil, 0, "", errs.New(errs.AccessDenied, "permission denied")
	case len(found) > depth && found[depth].typ == namespace.Directory:
		return r, found[depth].ino, "", nil
	case len(found) >= depth && found[depth-1].typ == namespace.Directory:
		return r, found[depth-1].ino, names[depth-1], nil
	}
	return nil, 0, "", errs.New(errs.NotFound, "no such directory")
}

// requireLiveDir is findLiveDir for a path that must be a directory.
func (f *filesystem) requireLiveDir(c *call, path string) (index.Reader, ids.Ino, error) {
	r, dir, last, err := f.findLiveDir(c, path)
	if err != nil || last == "" {
		return r, dir, err
	}
	if _, _, err := namespace.Lookup(r, dir, last); err != nil {
		return nil, 0, errs.New(errs.NotFound, "no such directory")
	}
	return nil, 0, hint.Add(errs.New(errs.NotDirectory, "not a directory"), "name the directory that it is in")
}

func (f *filesystem) callUsage(c *call, req mountcall.UsageRequest) (report usage.Report, err error) {
	q, name := req.Query, ""
	if q.Topic != usage.TopicQuotas {
		err = c.admit()
	}
	if err == nil && q.Topic == usage.TopicPreview {
		err = c.readOnly
	}
	if err == nil && q.Topic == usage.TopicTree {
		_, q.Dir, name, err = f.findLiveDir(c, req.Path)
	} else if err == nil {
		_, q.Dir, err = f.requireLiveDir(c, req.Path)
	}
	if err != nil {
		return report, err
	}
	q.Root, q.Base, q.Name = f.nodes.root, c.dir, []byte(name)
	q.Caller = usage.Caller{
		Identified: c.creds.Identified, UID: c.owner.Uid, Groups: c.creds.Groups,
		Override: c.creds.Override && !c.creds.Nested,
	}
	if q.Topic != usage.TopicQuotas && !f.store.Local() { // the node that answers waits for all groups
		var subs []ids.Subgroup
		for _, group := range vfs.ByGroup(f.store, vfs.DataShards(f.store)) {
			subs = append(subs, group[0])
			vfs.NoteRead(c.ctx, group[0])
		}
		if _, err := f.reads.CatchUp(c.ctx, subs); err != nil { // from now on, the Store notices their outages
			return report, err
		}
	}
	if report, err = f.store.Usage(c.ctx, q); q.Topic == usage.TopicPreview {
		err = explainKeep(q.Op(), err)
	}
	return report, err
}

// configure applies an operation to the namespace and waits until it is durable.
func (f *filesystem) configure(c *call, op namespace.Op) error {
	if _, err := f.ops.do(c.ctx, ids.Namespace, op.Encode()); err != nil {
		return err
	}
	return f.ops.sync(c.ctx, ids.Namespace)
}

func (f *filesystem) callSetKeep(c *call, req mountcall.SetKeepRequest) (none struct{}, _ error) {
	_, dir, err := f.requireLiveDir(c, req.Path)
	if err := cmp.Or(c.admit(), c.readOnly, err); err != nil {
		return none, err
	}
	op := namespace.SetKeep{Dir: dir, UID: c.owner.Uid, Keep: req.Keep, Remove: req.Remove}
	return none, explainKeep(op, f.configure(c, op))
}

// explainKeep describes the refusal of an operation.
func explainKeep(op namespace.SetKeep, err error) error {
	switch kind := errs.KindOf(err); {
	case kind == errs.NotPermitted:
		return hint.Add(errs.New(kind, "only root or the owner may change the retention of a directory, "+
			"and only root what root has set"), "see what is set: dfs retention")
	case kind == errs.NotFound && op.Remove:
		return hint.Add(errs.New(kind, "the directory has no retention of its own"), "see which have: dfs retention")
	}
	return err
}

func (f *filesystem) callSetQuota(c *call, req mountcall.SetQuotaRequest) (none struct{}, _ error) {
	r, dir, err := f.requireLiveDir(c, req.Path)
	if err := cmp.Or(c.readOnly, err); err != nil {
		return none, err
	}
	// The files below a quota do not count for the one around it, so any quota can lift another.
	if !c.isAdministrator() && (c.owner.Uid == 0 || int(c.owner.Uid) != os.Geteuid()) {
		return none, hint.Add(errs.New(errs.NotPermitted, "only root may change quotas"), "%s", administratorHint)
	}
	if f.cfg.Root != ids.RootIno {
		return none, hint.Add(errs.New(errs.NotPermitted, "a mount of a subdirectory cannot change quotas"),
			"use a mount of the whole filesystem")
	}
	op := namespace.SetQuota{Dir: dir}
	inode, _ := namespace.Stat(r, dir)
	old, _ := namespace.GetQuota(r, inode.Quota)
	if old.Dir != dir {
		if req.Remove {
			return none, hint.Add(errs.New(errs.NotFound, "the directory has no quota"), "see which have: dfs quota")
		}
		old = namespace.Quota{}
	}
	if !req.Remove {
		op.Bytes, op.Files = *cmp.Or(req.Bytes, &old.Bytes), *cmp.Or(req.Files, &old.Files)
		if op.History = *cmp.Or(req.History, &old.History); op.Limits == (namespace.Limits{}) {
			return none, errs.New(errs.Invalid, "that is no limit")
		}
	}
	return none, f.configure(c, op)
}
