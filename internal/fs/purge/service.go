package purge

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"dfs/internal/api/mountcall"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/lograte"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/remote"
	"dfs/shards/router"
)

// The methods behind Client. Package guard decides which clients may call them.
const (
	RunMethod  remote.Method[RunRequest, mountcall.PurgeReply]               = "purge.run"
	ListMethod remote.Method[mountcall.PurgesRequest, mountcall.PurgesReply] = "purge.list"
)

// RunRequest is the argument of RunMethod.
type RunRequest struct {
	retain.PurgeRequest
	mountcall.PurgeMode
}

// replyBytes bounds the lists in a response, in which each element takes about itemBytes and its path.
const replyBytes, itemBytes = 512 << 10, 128

// maxLostNames bounds mountcall.PurgeReply.LostNames.
const maxLostNames = 50

// A Client is the command.Purger of a node's or a client's mount.
type Client struct{ Router *router.Router }

// Purge implements command.Purger.
func (c Client) Purge(
	ctx context.Context, q retain.PurgeRequest, mode mountcall.PurgeMode,
) (mountcall.PurgeReply, error) {
	if c.Router.Format() < dataformat.EndTimes { // the replica may be of release 0.2.0
		mode.ReadsStrays = false
	}
	return RunMethod.CallNamespace(ctx, c.Router, RunRequest{q, mode})
}

// Purges implements command.Purger.
func (c Client) Purges(ctx context.Context, q mountcall.PurgesRequest) (mountcall.PurgesReply, error) {
	return ListMethod.CallNamespace(ctx, c.Router, q)
}

// A Service serves the Clients of a cluster, on one node.
type Service struct {
	Router *router.Router
	Root   *shards.Node // the engine of the root group
	Logger *slog.Logger
}

// Register adds the service's methods to the router.
func (s Service) Register() {
	RunMethod.Handle(s.Router, s.run)
	ListMethod.Handle(s.Router, s.list)
	originsMethod.Handle(s.Router, serveOrigins)
	sharingMethod.Handle(s.Router, serveSharing)
	freedMethod.Handle(s.Router, s.serveFreed)
	undatedMethod.Handle(s.Router, serveUndated)
	lingeringMethod.Handle(s.Router, serveLingering)
	forgottenMethod.Handle(s.Router, s.serveForgotten)
	replacedMethod.Handle(s.Router, serveReplaced)
	missedMethod.Handle(s.Router, serveMissed)
}

func (s Service) run(ctx context.Context, r *group.Replica, q RunRequest) (reply mountcall.PurgeReply, err error) {
	if !fs.ValidPath(strings.ToValidUTF8(q.Path, "_")) || len(q.Path) > retain.MaxPurgePath {
		return reply, errs.New(errs.Invalid, "the path is not clean, or is too long")
	}
	if _, err := r.Engine.ReadLatest(ctx, ids.Namespace); err != nil {
		return reply, err
	}
	p, err := s.plan(ctx, r, q)
	if err != nil {
		return reply, err
	}
	reply.Doubt = p.doubt(s.Router.Format())
	if p.isVain() && q.DryRun && !q.Sibling { // otherwise their history may just have expired
		return reply, s.errNoFile(ctx, r)
	}
	copies, err := findSharing(ctx, s.Router, p.originals())
	if err != nil {
		return reply, err
	}
	names := r.Index.At(ids.Namespace, hlc.Latest)
	maps.DeleteFunc(copies, func(ino ids.Ino, _ bool) bool {
		_, planned := p.files[ino]
		return planned || p.takesWholeStray(ino) || retain.RulesOf(names).Purged(ino, hlc.Latest)
	})
	files := p.purged()
	if q.DryRun { // the command deletes the files that are still there
		files = slices.DeleteFunc(files, func(f retain.PurgedFile) bool { return f.Before == hlc.Latest })
	}
	extended, err := s.free(ctx, r, files)
	if err == nil {
		files = p.spareExtended(files, extended)
		err = p.checkSnapshots(names, extended)
	}
	if err != nil {
		return reply, err
	}
	var siblings []mountcall.Sibling
	if q.DryRun && !q.Sibling {
		siblings = p.siblings(q.Path)
	}
	p.describe(&reply, siblings, p.shared(copies, extended))
	if err := r.Index.Err(); err != nil || q.DryRun {
		return reply, err
	}
	if !remote.Owns(r, ids.Namespace) { // the plan may be incomplete
		return reply, errs.Moved
	}
	q.Total = uint64(reply.Files + reply.Strays)
	spared := reply.Spared()
	q.Spared = 0
	if s.Router.Format() >= dataformat.EndTimes {
		q.Spared = uint64(spared)
	}
	if err := s.commit(ctx, q.PurgeRequest, files); err != nil || spared == 0 || q.ReadsStrays {
		return reply, err
	}
	err = errs.New(errs.Busy, "the nodes are erasing the rest, but %d of the files that may have been at the path are "+
		"open, or have a name that history has lost", spared)
	return reply, hint.Add(err, "dfs purge --list shows which nodes are done; from release 0.3.0 on, "+
		"dfs purge --dry-run says what is spared")
}

// plan finds the files of a purge. r has the namespace.
func (s Service) plan(ctx context.Context, r *group.Replica, q RunRequest) (*plan, error) {
	p := newPlan(r.Index, q.Path)
	p.isSibling = q.Sibling
	p.addTrees(p.followPath())
	p.addLost()
	if err := s.addUnfinished(ctx, p); err != nil {
		return nil, err
	}
	if err := s.addStrays(ctx, r, p, q.DryRun); err != nil || q.DryRun {
		return p, err
	}
	return p, s.freeForgotten(ctx, p)
}

// doubt returns the mountcall.PurgeReply.Doubt of a plan (PG5).
//
// History may have no trace of a file that was at the path. Suppose that a snapshot has a/f in a tree without history,
// and that the file then moves to d/f and is removed. A minute later, nothing tells that file from one that was removed
// as a/f. The erasure takes the bytes that have expired, but the snapshot keeps its own, and so does a copy.
func (p *plan) doubt(format dataformat.Format) string {
	until := p.forgottenUntil()
	if top, _ := namespace.Stat(p.names(), ids.RootIno); until <= hlc.Timestamp(top.Btime) {
		return ""
	}
	doubt := fmt.Sprintf("history has forgotten some names from before %s; if a file left this path before then, "+
		"the plan may lack that file's copies and other names, which keep the contents, also in snapshots",
		until.Time().Add(time.Second).Format(time.RFC3339))

	isListed := func(s stay) bool { return slices.Contains(p.shown, s.Ino) }
	renamed := slices.DeleteFunc(slices.Clone(p.renamed), isListed)
	switch {
	case p.lostUntil != 0 && format < dataformat.EndTimes:
		doubt += "; until the upgrade is finalized, a purge can also miss a large file that was removed in the last minute"
	case len(renamed) > 0:
		// A file that is still in the same directory has most likely had a temporary name.
		hasLeft := func(s stay) bool { return !p.isNear(p.lastEntry(s.Ino).Dir) }
		example := renamed[max(0, slices.IndexFunc(renamed, hasLeft))]
		doubt += fmt.Sprintf("; files that may have left this path: %d, such as %q", len(renamed), "dfs:/"+p.lastPath(example.Ino))
	}
	return doubt
}

// forgottenUntil returns the timestamp from which history has all entries on the way to the path and below it.
func (p *plan) forgottenUntil() hlc.Timestamp {
	_, retained := retain.Retained(p.names())
	return max(p.lostUntil, retained.From)
}

// describe puts the counts of a plan into a reply, and as many of its siblings and shared paths as fit.
func (p *plan) describe(reply *mountcall.PurgeReply, siblings []mountcall.Sibling, shared []mountcall.SharedPath) {
	reply.Files = len(p.files)
	reply.Current = p.current()
	reply.Strays = p.retainedStrays()
	reply.OpenStrays = p.open
	reply.ShownStrays = len(p.shown)
	size := 0
	for _, ino := range p.shown[:min(len(p.shown), maxLostNames)] {
		name := p.lastPath(ino)
		size += len(name)
		reply.LostNames = append(reply.LostNames, name)
	}
	for _, s := range siblings {
		size += itemBytes + len(s.Path)
		if size <= replyBytes {
			reply.Siblings = append(reply.Siblings, s)
		} else {
			reply.OmittedSiblings++
		}
	}
	for _, s := range shared {
		size += itemBytes + len(s.Path) + len(s.Snapshot)
		if size <= replyBytes {
			reply.Shared = append(reply.Shared, s)
		} else {
			reply.Omitted++
		}
	}
}

// errNoFile returns the error for a path at which history has no file. The path may be mistyped, so the
// purge must not succeed.
func (s Service) errNoFile(ctx context.Context, r *group.Replica) error {
	advice := "see dfs log --deleted DIR; if history has forgotten the file, its bytes may still be on the disks: " +
		"to erase them, create an empty file at or below the path, and purge again"
	name, err := s.undatedSnapshot(ctx, r)
	if err != nil {
		return err
	}
	if name != "" {
		advice += fmt.Sprintf("; but a snapshot of an earlier data format, such as %q, keeps the bytes of a large file "+
			"that were replaced just before it, until you remove the snapshot", name)
	}
	return hint.Add(errs.New(errs.NotFound, "no regular file is or was at or below this path"), "%s", advice)
}

// commit replicates a purge, and waits until it is durable.
func (s Service) commit(ctx context.Context, q retain.PurgeRequest, files []retain.PurgedFile) error {
	for from := 0; from == 0 || from < len(files); from += retain.MaxPurge {
		op := retain.Purge{PurgeRequest: q, Files: files[from:min(from+retain.MaxPurge, len(files))]}
		call, err := s.Router.Background().Submit(ctx, ids.Namespace, op.Encode(), nil, router.SubmitOptions{})
		if err != nil {
			return err
		}
		result, err := call.Wait(ctx)
		if err != nil {
			return err
		}
		if result.Kind != errs.OK {
			return errs.New(result.Kind, "the purge was refused: %v", result.Kind)
		}
	}
	s.Logger.WarnContext(lograte.Audit(context.Background()), "purged",
		"path", q.Path, "files", q.Total, "origin", q.Origin, "uid", q.UID)
	return s.Router.Sync(ctx, ids.Namespace)
}

func (s Service) list(
	ctx context.Context, r *group.Replica, q mountcall.PurgesRequest,
) (reply mountcall.PurgesReply, _ error) {
	if _, err := r.Engine.ReadLatest(ctx, ids.Namespace); err != nil {
		return reply, err
	}
	root, err := s.Root.Status(ctx)
	if err != nil {
		return reply, err
	}
	names := r.Index.At(ids.Namespace, hlc.Latest)
	nodes := s.Root.Members()
	size := 0
	records := sortedRecords(names)
	var incomplete map[uint64]bool
	switch {
	case q.ID != 0 || len(records) == 0: // a caller with an ID awaits its own purge
	case s.Router.Format() < dataformat.EndTimes:
		reply.Unchecked = "the upgrade is not finalized; see dfs upgrade status"
	default:
		incomplete, err = s.findIncomplete(ctx, r, records)
		if err != nil {
			reply.Unchecked = "a group did not answer; see dfs status"
		}
	}
	for _, p := range records {
		if p.Number <= q.After || q.ID != 0 && p.ID != q.ID {
			continue
		}
		out := mountcall.PurgeRecord{
			Number: p.Number, At: p.At, Origin: p.Origin, UID: p.UID, Path: p.Path, Files: p.Total,
			Spared: p.Spared, Incomplete: incomplete[p.Number],
		}
		size += itemBytes + len(out.Path) + 8*len(nodes)
		if size > replyBytes {
			reply.More = true
			break
		}
		for _, node := range nodes {
			if retain.ErasedOn(names, node) >= p.Number {
				out.Erased = append(out.Erased, node)
				continue
			}
			out.Pending = append(out.Pending, node)
			if !slices.Contains(root.Connected, node) {
				out.Absent = append(out.Absent, node)
			}
		}
		reply.Records = append(reply.Records, out)
	}
	return reply, r.Index.Err()
}

// sortedRecords returns the audit records in the order of their numbers.
func sortedRecords(names index.Reader) []retain.PurgeRecord {
	records := retain.PurgeRecords(names)
	slices.SortFunc(records, func(a, b retain.PurgeRecord) int { return cmp.Compare(a.Number, b.Number) })
	return records
}
