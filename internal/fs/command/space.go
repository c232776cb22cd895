package command

import (
	"cmp"
	"context"
	"fmt"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/fs/state"
	"dfs/internal/fs/usage"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// findLiveDir returns the current namespace and the directory at a request's path. If the last
// component is not a directory, it returns the one before, and that component.
func (c *Call) findLiveDir(path string) (r index.Reader, dir ids.Ino, last string, err error) {
	names, err := SplitPath(path)
	if err == nil {
		r, err = c.Reads.Latest(c.Ctx, ids.Namespace)
	}
	if err != nil {
		return nil, 0, "", err
	}
	found, err := c.WalkLive(r, names)
	switch depth := len(names); {
	case err != nil:
		return nil, 0, "", errs.New(errs.AccessDenied, "permission denied")
	case len(found) > depth && found[depth].Type == namespace.Directory:
		return r, found[depth].Ino, "", nil
	case len(found) >= depth && found[depth-1].Type == namespace.Directory:
		return r, found[depth-1].Ino, names[depth-1], nil
	}
	return nil, 0, "", errs.New(errs.NotFound, "no such directory")
}

// requireLiveDir is findLiveDir for a path that must be a directory.
func (c *Call) requireLiveDir(path string) (index.Reader, ids.Ino, error) {
	r, dir, last, err := c.findLiveDir(path)
	if err != nil || last == "" {
		return r, dir, err
	}
	if _, _, err := namespace.Lookup(r, dir, last); err != nil {
		return nil, 0, errs.New(errs.NotFound, "no such directory")
	}
	return nil, 0, hint.Add(errs.New(errs.NotDirectory, "not a directory"), "name the directory that it is in")
}

// Usage serves mountcall.Usage.
func Usage(c *Call, req mountcall.UsageRequest) (report usage.Report, err error) {
	q := req.Query
	name := ""
	if q.Topic == usage.TopicCharged { // it checks no permissions
		return report, errs.New(errs.NotSupported, "unknown topic %d", q.Topic)
	}
	if q.Topic != usage.TopicQuotas {
		err = c.Admit()
	}
	if err == nil && q.Topic == usage.TopicPreview {
		err = c.ReadOnly
	}
	if err == nil && q.Topic == usage.TopicTree {
		_, q.Dir, name, err = c.findLiveDir(req.Path)
	} else if err == nil && q.Topic == usage.TopicSnapshots && q.Above {
		q.Dir, err = c.NearestLiveDir(req.Path)
	} else if err == nil {
		_, q.Dir, err = c.requireLiveDir(req.Path)
	}
	if err != nil {
		return report, err
	}
	q.Name = []byte(name)
	return c.measure(q)
}

// measure answers a query about the directory q.Dir, with the rights of the caller.
func (c *Call) measure(q usage.Query) (report usage.Report, err error) {
	q.Root = c.Root
	q.Base = c.Dir
	q.Caller = usage.Caller{
		Identified: c.Creds.Identified, UID: c.UID, Groups: c.Creds.Groups,
		Override: c.Creds.ReadsAll(),
	}
	if c.Creds.Override {
		q.Caller.OverrideIn = &c.Creds.Reach
	}
	if q.Topic == usage.TopicPreview {
		if q.Caller.UID, err = c.ruleMaker(q.Dir); err != nil {
			return report, err
		}
	}
	var subs []ids.Subgroup
	if q.Measures() { // the node that answers waits for all groups
		for _, group := range state.ByGroup(c.Store, state.DataShards(c.Store)) {
			subs = append(subs, group[0])
		}
		if _, err := c.Reads.CatchUp(c.Ctx, subs); err != nil { // from now on, the Store notices their outages
			return report, err
		}
	}
	overdue := func() error {
		for _, sub := range subs {
			if _, err := c.Store.Outage(sub); err != nil {
				return err
			}
		}
		return nil
	}
	err = state.Until(c.Ctx, nil, overdue, func(s index.Scope) error {
		return s.Wait(func(ctx context.Context) (err error) {
			report, err = c.Store.Usage(ctx, q)
			return err
		})
	})
	if q.Topic == usage.TopicPreview {
		err = explainKeep(q.Op(), err)
	}
	return report, err
}

// A Writer submits the operations of a mount.
type Writer interface {
	// Do submits an operation and waits for it. It fails if the operation does.
	Do(ctx context.Context, sub ids.Subgroup, op []byte) (state.Result, error)
	// Sync waits until the operations on subs are durable.
	Sync(ctx context.Context, subs ...ids.Subgroup) error
}

// configure applies an operation to the namespace and waits until it is durable.
func configure(c *Call, w Writer, op namespace.Op) error {
	if _, err := w.Do(c.Ctx, ids.Namespace, op.Encode()); err != nil {
		return err
	}
	return w.Sync(c.Ctx, ids.Namespace)
}

// SetKeep serves mountcall.SetKeep.
func SetKeep(c *Call, w Writer, req mountcall.SetKeepRequest) (reply mountcall.SetKeepReply, _ error) {
	r, dir, err := c.requireLiveDir(req.Path)
	if err := cmp.Or(c.Admit(), c.ReadOnly, err); err != nil {
		return reply, err
	}
	uid, err := c.ruleMaker(dir)
	if err != nil {
		return reply, err
	}
	op := retain.SetKeep{Dir: dir, UID: uid, Keep: req.Keep, Remove: req.Remove}

	// The cluster's policy is the longest that a directory can have, so a change to it loses nothing.
	loss := ""
	var estimate usage.Report
	if req.Consent.DryRun || req.Consent.Ask && req.Keep != retention.Forever {
		old, _ := retain.GetKeepRule(r, dir)
		q := usage.Query{Topic: usage.TopicPreview, Dir: dir, Keep: req.Keep, Remove: req.Remove}
		if estimate, err = c.measure(q); err != nil {
			return reply, err
		}
		if estimate.Preview.Files+estimate.Preview.Dirs > 0 {
			loss = fmt.Sprintf("directory %d, rule of %d", dir, old.Since)
		}
	}
	reply.Decision = req.Consent.Decide(loss)
	if !reply.Applied {
		reply.Estimate = estimate
		return reply, nil
	}
	return reply, explainKeep(op, configure(c, w, op))
}

// ruleMaker returns the user in whose name the caller sets the retention of a directory. A rule of user 0
// covers everybody's files, so it takes CAP_FOWNER. With that capability, others act for the owner, as in chmod(2).
func (c *Call) ruleMaker(dir ids.Ino) (uint32, error) {
	if c.Tenant {
		return 0, hint.Add(errs.New(errs.NotPermitted, "the retention of a volume cannot be changed from within"),
			"its StorageClass sets it, and an administrator can change it from outside")
	}
	inode, err := namespace.Stat(c.Store.Applied(c.Ctx, ids.Namespace), dir)
	switch capable := c.Creds.CapableOver(unix.CAP_FOWNER, inode.UID, inode.GID); {
	case err != nil:
		return 0, err
	case !c.Creds.Identified, c.UID == 0 && !capable:
		return 0, hint.Add(errs.New(errs.NotPermitted, "only root or the owner may change the retention of a directory"),
			"root needs CAP_FOWNER")
	case capable && c.UID != 0:
		return inode.UID, nil
	}
	return c.UID, nil
}

// explainKeep describes the refusal of an operation.
func explainKeep(op retain.SetKeep, err error) error {
	switch kind := errs.KindOf(err); {
	case kind == errs.NotPermitted:
		return hint.Add(errs.New(kind, "only root or the owner may change the retention of a directory, "+
			"and only root what root has set"), "see what is set: dfs retention")
	case kind == errs.NotFound && op.Remove:
		return hint.Add(errs.New(kind, "the directory has no retention of its own"), "see which have: dfs retention")
	}
	return err
}

// SetExcluded serves mountcall.SetExcluded. An exclusion covers everybody's files, so owning the directory is not enough.
func SetExcluded(c *Call, w Writer, req mountcall.SetExcludedRequest) (none struct{}, _ error) {
	r, dir, err := c.requireLiveDir(req.Path)
	if err := cmp.Or(c.ReadOnly, err); err != nil {
		return none, err
	}
	if c.Tenant || c.Root != ids.RootIno {
		return none, hint.Add(errs.New(errs.NotPermitted, "a mount of a subdirectory cannot change what is backed up"),
			"use a mount of the whole filesystem")
	}
	if !c.isAdministrator() {
		return none, hint.Add(errs.New(errs.NotPermitted, "only root may change what is backed up"), "%s", administratorHint)
	}
	const listHint = "see which directories are: dfs backup status"
	exclusions := namespace.GetExclusions(r)
	isAbove := func(other ids.Ino) bool { return other != dir && exclusions.Has(other) }
	switch {
	case req.Excluded && dir == ids.RootIno:
		return none, hint.Add(errs.New(errs.Invalid, "the root cannot be left out"), "end the backup with: dfs backup stop")
	case req.Excluded:
	case !namespace.Included(r, isAbove)(dir):
		return none, hint.Add(errs.New(errs.Invalid, "a directory above this one is left out"), listHint)
	case !exclusions.Has(dir):
		return none, hint.Add(errs.New(errs.NotFound, "the directory is not left out"), listHint)
	}
	return none, configure(c, w, namespace.SetExcluded{Dir: dir, Excluded: req.Excluded})
}

// SetQuota serves mountcall.SetQuota.
func SetQuota(c *Call, w Writer, req mountcall.SetQuotaRequest) (reply mountcall.SetQuotaReply, _ error) {
	r, dir, err := c.requireLiveDir(req.Path)
	if err := cmp.Or(c.ReadOnly, err); err != nil {
		return reply, err
	}
	if c.Tenant {
		return reply, hint.Add(errs.New(errs.NotPermitted, "a pod cannot change quotas"),
			"raise the storage of its claim; an administrator can change the history budget from outside")
	}
	if !c.isAdministrator() {
		return reply, hint.Add(errs.New(errs.NotPermitted, "only root may change quotas"), "%s", administratorHint)
	}
	if c.Root != ids.RootIno && (!c.Manager || dir == c.Root) {
		return reply, hint.Add(errs.New(errs.NotPermitted, "a mount of a subdirectory cannot change quotas"),
			"use a mount of the whole filesystem")
	}
	op := namespace.SetQuota{Dir: dir}
	inode, _ := namespace.Stat(r, dir)
	old, _ := namespace.GetQuota(r, inode.Quota)
	if old.Dir != dir {
		if req.Remove {
			return reply, hint.Add(errs.New(errs.NotFound, "the directory has no quota"), "see which have: dfs quota")
		}
		old = namespace.Quota{}
	}
	if !req.Remove {
		op.Bytes = *cmp.Or(req.Bytes, &old.Bytes)
		op.Files = *cmp.Or(req.Files, &old.Files)
		op.History = *cmp.Or(req.History, &old.History)
		if op.Limits == (namespace.Limits{}) {
			return reply, errs.New(errs.Invalid, "that is no limit")
		}
	}

	loss := ""
	if budget := op.HistoryBudget(); req.Consent.NeedsEstimate() && budget < old.HistoryBudget() {
		report, err := c.measure(usage.Query{Topic: usage.TopicTree, Dir: dir})
		if err != nil {
			return reply, err
		}
		if history := report.Tree.Entries[0].History; history > int64(budget) {
			reply.BudgetLoss = &control.BudgetLoss{History: history, Budget: int64(budget)}
			loss = fmt.Sprintf("directory %d, from %d to %d", dir, old.HistoryBudget(), budget)
		}
	}
	reply.Decision = req.Consent.Decide(loss)
	if !reply.Applied {
		return reply, nil
	}
	return reply, configure(c, w, op)
}
