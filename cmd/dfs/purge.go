package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/cli/describe"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"

	"github.com/spf13/cobra"
)

const purgeHelp = `Erase the contents of every regular file that is or ever was at or below PATH: from all history and
snapshots, and from the disks of all nodes. Files that exist there now are deleted. This cannot be
undone. Only root and the user that runs the node may run it, and it asks first.

It lists other paths that share the data: hard links, earlier and later names, and copies made by cp
or dfs restore. What exists outside PATH is not changed, so its data stays on the disks until you purge
that path too. But a hard link or a renamed file is the same file: its versions from before it left PATH
are purged under all of its names. Names, sizes, times and extended attributes stay in history.

It also lists likely siblings, deleted ones too: files whose names suggest that a program has copied the
contents there, such as an editor's swap, backup and undo files. --siblings purges those as well.

If a rule or a budget has discarded the names of files that may have been at PATH, it erases what nobody
can read of those. If it must spare one, because that is open or history shows it elsewhere, it purges the
rest and exits with 1.

Reading a purged version fails at once. The command then waits until the nodes have erased the data.
A node that is down does so when it returns. --list shows the audit records, and which nodes are done.

A purge does not change the backup. To remove the contents from it, wait until the nodes are done, and
run dfs backup sync --full and then dfs backup expire. That also gives up the moments that only the
backup has. Under object lock, nothing can be removed before the lock ends.`

type purgeFlags struct {
	discardFlags
	list, siblings, asJSON bool
	wait                   time.Duration
}

// purgePollPeriod is how often dfs purge asks which nodes have erased the data.
const purgePollPeriod = 200 * time.Millisecond

func newPurge(e *env) *cobra.Command {
	var flags purgeFlags
	cmd := &cobra.Command{
		Use:   "purge PATH",
		Short: "Erase a path's contents from history, snapshots and disks",
		Long:  purgeHelp,
		Example: `  dfs purge /mnt/dfs/src/id_rsa
  dfs purge --siblings /mnt/dfs/app/.env           # with swap and backup files
  dfs purge --dry-run /mnt/dfs/customers/acme      # what would be erased
  dfs purge --list /mnt/dfs                        # the purges of this filesystem`,
		Args: func(cmd *cobra.Command, args []string) error {
			if flags.list && len(args) == 0 {
				return nil
			}
			return needArgs("a path")(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if flags.wait < 0 || flags.list && (flags.yes || flags.dryRun || flags.siblings) {
				return usageError("dfs purge --help", "--wait must not be negative, and --list takes only --json")
			}
			t, err := e.findTarget(cmd.Context(), append(args, ".")[0], mountcall.Resolve)
			if err != nil {
				return err
			}
			if flags.list {
				return e.listPurges(cmd.Context(), t.Mount, flags.asJSON)
			}
			return e.purge(cmd.Context(), t, flags)
		},
	}
	flags.addTo(cmd)
	cmd.Flags().BoolVar(&flags.list, "list", false, "list the purges of the filesystem that PATH is in (default: .)")
	cmd.Flags().BoolVar(&flags.siblings, "siblings", false, "also purge the likely siblings that the plan lists")
	cmd.Flags().DurationVar(&flags.wait, "wait", 5*time.Minute, "how long to wait for the nodes to erase the data")
	cmd.Flags().BoolVar(&flags.asJSON, "json", false, "print JSON")
	return cmd
}

// purgeReport is the output of dfs purge --json.
type purgeReport struct {
	Path     string          `json:"path"`
	DryRun   bool            `json:"dry_run"`
	Files    int             `json:"files"`   // that are or were at or below the path
	Deleted  int             `json:"deleted"` // names that existed there
	Shared   []sharedReport  `json:"shared"`
	Siblings []siblingReport `json:"siblings"`
	Omitted  int             `json:"shared_omitted,omitempty"`
	Unlisted int             `json:"siblings_omitted,omitempty"`
	Record   *auditReport    `json:"record,omitempty"`
	Backup   *backupRemains  `json:"backup,omitempty"` // nil if the cluster has none

	// These are as in mountcall.PurgeReply.
	Strays      int      `json:"strays,omitempty"`
	OpenStrays  int      `json:"open_strays,omitempty"`
	ShownStrays int      `json:"shown_strays,omitempty"`
	LostNames   []string `json:"lost_names,omitempty"`
	Doubt       string   `json:"doubt,omitempty"`

	siblingErr error // see purgeSiblings
}

// backupRemains describes a backup, which a purge does not change.
type backupRemains struct {
	Target string   `json:"target,omitempty"` // empty if the mount could not say whether there is a backup
	Remove []string `json:"remove_with"`      // the commands that remove the contents from it, in order
}

// findBackupRemains returns what remains in a backup according to the result of askMount, or nil if there is
// none. A purge is urgent, so it goes on without an answer, but does not take that for a no.
func findBackupRemains(o *control.Overview, err error) *backupRemains {
	remains := &backupRemains{Remove: []string{"dfs backup sync --full", "dfs backup expire"}}
	switch {
	case err != nil:
	case o.Backup != nil:
		remains.Target = o.Backup.Target
	case o.Phase == control.Serving:
		return nil
	}
	return remains
}

// text says what remains and how to remove it. It is empty if b is nil.
func (b *backupRemains) text() string {
	if b == nil {
		return ""
	}
	where := fmt.Sprintf("the backup at %s still has these contents, encrypted", describe.Path(b.Target))
	if b.Target == "" {
		where = "if the cluster has a backup (see dfs backup status), that still has these contents"
	}
	return fmt.Sprintf("%s; to remove them once the nodes have erased them, run on a node:\n  %s\n"+
		"that also gives up the moments that only the backup has; object lock delays it until the lock ends\n",
		where, strings.Join(b.Remove, " && "))
}

type sharedReport struct {
	Path     string             `json:"path"`
	Relation mountcall.Relation `json:"relation"`
	Exists   bool               `json:"exists"`
	Keeps    bool               `json:"keeps_data"`
	// LosesUntil is as in mountcall.SharedPath.
	LosesUntil time.Time `json:"loses_history_until,omitzero"`
	// Snapshots and Snapshot are as in mountcall.SharedPath.
	Snapshots int    `json:"snapshots,omitempty"`
	Snapshot  string `json:"snapshot,omitempty"`
}

type siblingReport struct {
	Path     string `json:"path"`
	Kind     string `json:"kind"`
	Exists   bool   `json:"exists"`
	Included bool   `json:"included"`         // in the purge
	Spared   int    `json:"spared,omitempty"` // files that may have been at that path
}

// auditReport is an element of the output of dfs purge --list --json.
type auditReport struct {
	Time    time.Time    `json:"time"`
	Path    string       `json:"path"`
	Files   uint64       `json:"files"`
	UID     uint32       `json:"uid"`
	Origin  string       `json:"origin"` // "node N" or "client N"
	Erased  []ids.NodeID `json:"erased"`
	Pending []ids.NodeID `json:"pending"`
	Absent  []ids.NodeID `json:"absent"` // part of Pending

	Spared     uint64 `json:"spared,omitempty"`     // files that may have been at the path
	Incomplete bool   `json:"incomplete,omitempty"` // the purge must be run again
}

// mountedPath returns the absolute form of a path from the root of the filesystem, given that of the
// mount's directory. A path that the mount does not show begins with "dfs:/".
func mountedPath(m mountcall.Mount, dir, path string) string {
	if relative, err := filepath.Rel(dir, path); err == nil && filepath.IsLocal(relative) {
		return filepath.Join(m.Dir, relative)
	}
	return "dfs:/" + path
}

// newPurgeReport presents the plan of a purge, with absolute paths.
func newPurgeReport(t mountcall.Target, r mountcall.PurgeReply) purgeReport {
	report := purgeReport{
		Path: t.Abs(), Files: r.Files, Deleted: r.Current,
		Omitted: r.Omitted, Unlisted: r.OmittedSiblings, Shared: []sharedReport{}, Siblings: []siblingReport{},
	}
	report.setStrays(t.Mount, r)
	for _, s := range r.Siblings {
		path := mountedPath(t.Mount, r.Dir, s.Path)
		report.Siblings = append(report.Siblings, siblingReport{path, s.Kind, s.Exists, s.Included, s.Spared})
	}
	for _, s := range r.Shared {
		path := mountedPath(t.Mount, r.Dir, s.Path)
		shared := sharedReport{Path: path, Relation: s.Relation, Exists: s.Exists, Keeps: s.Keeps}
		shared.Snapshots = s.Snapshots
		shared.Snapshot = s.Snapshot
		if s.LosesUntil != 0 {
			shared.LosesUntil = s.LosesUntil.Time()
		}
		report.Shared = append(report.Shared, shared)
	}
	return report
}

func (r *purgeReport) setStrays(m mountcall.Mount, reply mountcall.PurgeReply) {
	r.Strays = reply.Strays
	r.OpenStrays = reply.OpenStrays
	r.ShownStrays = reply.ShownStrays
	r.Doubt = reply.Doubt
	r.LostNames = nil
	for _, name := range reply.LostNames {
		r.LostNames = append(r.LostNames, mountedPath(m, reply.Dir, name))
	}
}

// purgeSiblings purges the included siblings, and updates what each has spared. It returns the first doubt.
//
// Until an upgrade is finalized, a purge that spares a file fails with errs.Busy. That must not keep the command from
// going on to the path that the user has named. So purgeSiblings leaves the first such error to checkComplete.
func (r *purgeReport) purgeSiblings(ctx context.Context, m mountcall.Mount) (doubt string, _ error) {
	for i, s := range r.Siblings {
		path, err := filepath.Rel(m.Dir, s.Path)
		if !s.Included || err != nil {
			continue
		}
		_, done, err := history.Purge(ctx, mountcall.Target{Mount: m, Path: path}, true, func() {})
		if errs.KindOf(err) == errs.Busy {
			r.siblingErr = cmp.Or(r.siblingErr, errs.Wrap(errs.Busy, err, "the purge of %s is incomplete", describe.Path(s.Path)))
		} else if err != nil {
			return "", err
		}
		r.Siblings[i].Spared = done.Spared()
		doubt = cmp.Or(doubt, done.Doubt)
	}
	return doubt, nil
}

func newAuditReport(m mountcall.Mount, dir string, r mountcall.PurgeRecord) auditReport {
	none := []ids.NodeID{}
	return auditReport{
		Time: r.At.Time(), Path: mountedPath(m, dir, r.Path), Files: r.Files, UID: r.UID, Origin: r.Origin.Name(),
		Erased: append(none, r.Erased...), Pending: append(none, r.Pending...), Absent: append(none, r.Absent...),
		Spared: r.Spared, Incomplete: r.Incomplete,
	}
}

func (e *env) purge(ctx context.Context, t mountcall.Target, flags purgeFlags) error {
	plan, err := history.PlanPurge(ctx, t, flags.siblings)
	if err != nil {
		return errs.Wrap(errs.KindOf(err), err, "purge %s", describe.Path(t.Abs()))
	}
	report := newPurgeReport(t, plan)
	report.DryRun = flags.dryRun
	if plan.Doubt != "" {
		e.say("warning: %s", plan.Doubt)
	}
	planned := report.sparedList()
	report.Backup = findBackupRemains(askMount(ctx, t.Mount))
	if !flags.asJSON {
		e.print("%s", report.planText())
	} else if !flags.yes && !flags.dryRun {
		fmt.Fprint(e.stderr, report.planText())
	}
	if !flags.dryRun {
		if err := e.confirm(ctx, flags.yes, ""); err != nil {
			return err
		}
		if report.Record, err = e.runPurge(ctx, t, &report, flags); err != nil {
			return err
		}
	}
	if report.Doubt != "" && plan.Doubt == "" {
		e.say("warning: %s", report.Doubt)
	}
	if flags.asJSON {
		return cmp.Or(e.printPurgeJSON(report), report.checkComplete())
	}
	if spared := report.sparedList(); spared != planned {
		e.print("%s", cmp.Or(spared, "no file was spared after all\n"))
	}
	if !flags.dryRun {
		e.print("%s", report.resultText())
	}
	return report.checkComplete()
}

// checkComplete fails if the purge has left a file that may have been at the path, or at that of a sibling.
func (r purgeReport) checkComplete() error {
	var spared, advice []string
	if r.OpenStrays+r.ShownStrays > 0 {
		spared = append(spared, r.sparedText())
	}
	if r.OpenStrays > 0 {
		advice = append(advice, "lsof +L1 on each machine lists removed files that are open, and a program may also be "+
			"reading history; close them and purge again")
	}
	if r.ShownStrays > 0 {
		advice = append(advice, "if one of the files that are listed as not erased was at the path, move it aside "+
			"and purge the listed path; if none was, those need nothing more")
	}
	if i := slices.IndexFunc(r.Siblings, func(s siblingReport) bool { return s.Spared > 0 }); i >= 0 {
		s := r.Siblings[i]
		spared = append(spared, describe.Count(s.Spared, "file")+" that may have been at "+describe.Path(s.Path))
		advice = append(advice, "dfs purge --list shows each sibling that may be incomplete; to see what is spared: "+
			"dfs purge --dry-run "+describe.Path(hint.Quote(s.Path)))
	}
	if r.DryRun || len(spared) == 0 {
		return r.siblingErr
	}
	err := errs.New(errs.Busy, "the purge may be incomplete: it has spared %s", strings.Join(spared, ", and "))
	return hint.Add(err, "%s", strings.Join(advice, "; "))
}

// runPurge carries out a plan, updates its strays, and waits until only absent nodes have yet to erase the data.
func (e *env) runPurge(
	ctx context.Context, t mountcall.Target, plan *purgeReport, flags purgeFlags,
) (*auditReport, error) {
	bar := e.newProgress(inItems, flags.asJSON)
	deleted := int64(0)
	defer bar.clear()
	// Nodes erase in the order of the purges, so the record of the last one speaks for all.
	doubt, err := plan.purgeSiblings(ctx, t.Mount)
	if err != nil {
		return nil, errs.Wrap(errs.KindOf(err), err, "the purge is incomplete, and can be repeated")
	}
	id, done, err := history.Purge(ctx, t, false, func() {
		deleted++
		bar.set("deleting files", deleted, int64(plan.Deleted))
	})
	if err != nil {
		return nil, errs.Wrap(errs.KindOf(err), err, "the purge is incomplete, and can be repeated")
	}
	done.Doubt = cmp.Or(done.Doubt, doubt)
	plan.setStrays(t.Mount, done)
	for deadline := time.Now().Add(flags.wait); ; time.Sleep(purgePollPeriod) {
		audit, err := history.Purges(ctx, t.Mount, id)
		if err != nil || len(audit.Records) == 0 {
			err = errs.Wrap(errs.KindOf(err), err, "the contents are purged, and the nodes go on erasing them")
			return nil, hint.Add(err, "to see which are done: dfs purge --list %s", hint.Quote(t.Mount.Dir))
		}
		r := newAuditReport(t.Mount, audit.Dir, audit.Records[0])
		if len(r.Pending) == len(r.Absent) || time.Now().After(deadline) {
			return &r, nil
		}
		bar.set("erasing on nodes", int64(len(r.Erased)), int64(len(r.Erased)+len(r.Pending)-len(r.Absent)))
	}
}

func (r purgeReport) planText() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s: all versions of %s; %d to delete\n",
		describe.Path(r.Path), describe.Count(r.Files, "file"), r.Deleted)
	if r.Strays > 0 {
		fmt.Fprintf(&b, "also the unreadable versions of %s that may have been there, under names that history has lost\n",
			describe.Count(r.Strays, "file"))
	}
	if len(r.Shared)+r.Omitted > 0 {
		b.WriteString("other paths that share the data:\n")
	}
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	for _, s := range r.Shared {
		fmt.Fprintf(w, "  %s\t%s\t%s\n", describe.Path(s.Path), s.Relation, s.effect())
	}
	w.Flush()
	if r.Omitted > 0 {
		fmt.Fprintf(&b, "  and %d more\n", r.Omitted)
	}
	if len(r.Siblings) > 0 {
		b.WriteString("likely siblings, which --siblings purges too:\n")
	}
	for _, s := range r.Siblings {
		fmt.Fprintf(w, "  %s\t%s\t%s\n", describe.Path(s.Path), s.Kind, s.effect())
	}
	w.Flush()
	if r.Unlisted > 0 {
		fmt.Fprintf(&b, "  and %d more, which take another run of the command\n", r.Unlisted)
	}
	return b.String() + r.sparedList() + r.Backup.text()
}

// sparedList is empty if the purge spares no file.
func (r purgeReport) sparedList() string {
	var b strings.Builder
	if r.OpenStrays+r.ShownStrays > 0 {
		fmt.Fprintf(&b, "not erased: %s\n", r.sparedText())
	}
	for _, name := range r.LostNames {
		fmt.Fprintf(&b, "  %s\n", describe.Path(name))
	}
	if more := r.ShownStrays - len(r.LostNames); more > 0 {
		fmt.Fprintf(&b, "  and %d more\n", more)
	}
	return b.String()
}

func (r purgeReport) sparedText() string {
	var kinds []string
	if r.OpenStrays > 0 {
		kinds = append(kinds, describe.Count(r.OpenStrays, "removed file")+" that may still be open")
	}
	if r.ShownStrays > 0 {
		kinds = append(kinds, describe.Count(r.ShownStrays, "file")+" with a lost name")
	}
	return strings.Join(kinds, " and ") + ", which may have been at the path"
}

func (s sharedReport) effect() string {
	effect := "its history is erased too"
	if s.Exists {
		effect = "keeps its contents"
	} else if s.Keeps {
		effect = "keeps them in its history"
	}
	if !s.LosesUntil.IsZero() {
		effect += ", but loses its versions before " + s.LosesUntil.Format(time.RFC3339Nano)
	} else if s.Keeps && s.Relation == mountcall.HardLink {
		effect += ", but loses its earlier versions"
	}
	if s.Snapshots > 0 {
		effect += fmt.Sprintf("; is erased from the snapshot %q", s.Snapshot)
	}
	if s.Snapshots > 1 {
		effect += fmt.Sprintf(" and %d more", s.Snapshots-1)
	}
	return effect
}

func (s siblingReport) effect() string {
	switch {
	case s.Spared > 0:
		return "is purged, apart from " + describe.Count(s.Spared, "file") + " that may have been there"
	case s.Included && s.Exists:
		return "is deleted and erased"
	case s.Included:
		return "its history is erased"
	case s.Exists:
		return "keeps its contents"
	}
	return "deleted; keeps its history"
}

func (r purgeReport) resultText() string {
	text := fmt.Sprintf("purged; %s\n", r.Record.progressText())
	if len(r.Record.Pending) > 0 {
		text += "each node erases the data on its own; to see which are done: dfs purge --list\n"
	}
	if i := slices.IndexFunc(r.Shared, func(s sharedReport) bool { return s.Keeps }); i >= 0 {
		text += fmt.Sprintf("the data that other paths keep is still on the disks; "+
			"if that must go too, purge each, as in: dfs purge %s\n",
			describe.Path(hint.Quote(r.Shared[i].Path)))
	}
	if r.Unlisted > 0 || slices.ContainsFunc(r.Siblings, func(s siblingReport) bool { return !s.Included }) {
		text += fmt.Sprintf("likely siblings are still on the disks; to erase them: dfs purge --siblings %s\n",
			describe.Path(hint.Quote(r.Path)))
	}
	return text + r.Backup.text()
}

func (r auditReport) progressText() string {
	if r.Incomplete {
		return "incomplete: purge the path again"
	}
	text := "erased on " + ids.Names(r.Erased)
	if len(r.Pending) > 0 {
		text += "; pending on " + ids.Names(r.Pending)
	}
	if len(r.Absent) > 0 {
		text += "; absent: " + ids.Names(r.Absent)
	}
	if r.Spared > 0 {
		text = fmt.Sprintf("may be incomplete: %s spared; the rest is %s", describe.Count(int(r.Spared), "file"), text)
	}
	return text
}

func (e *env) listPurges(ctx context.Context, m mountcall.Mount, asJSON bool) error {
	audit, err := history.Purges(ctx, m, 0)
	if err != nil {
		return err
	}
	if audit.Unchecked != "" {
		e.say("warning: a purge in an earlier data format may have missed data, and not be marked: %s", audit.Unchecked)
	}
	reports := []auditReport{}
	for _, r := range audit.Records {
		reports = append(reports, newAuditReport(m, audit.Dir, r))
	}
	if asJSON {
		return e.printPurgeJSON(reports)
	}
	w := tabwriter.NewWriter(e.stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "TIME\tUID\tFROM\tFILES\tPATH\tSTATE")
	for _, r := range reports {
		fmt.Fprintf(w, "%s\t%d\t%s\t%d\t%s\t%s\n", r.Time.Format(time.RFC3339), r.UID, r.Origin, r.Files,
			describe.Path(r.Path), r.progressText())
	}
	return w.Flush()
}

func (e *env) printPurgeJSON(v any) error {
	enc := json.NewEncoder(e.stdout)
	enc.SetIndent("", "  ")
	return enc.Encode(v)
}
