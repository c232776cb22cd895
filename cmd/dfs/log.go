package main

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/describe"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/hint"

	"github.com/spf13/cobra"
)

// logFlags are the flags of dfs log.
type logFlags struct {
	since, until           string
	limit                  int
	patch, deleted, asJSON bool
}

func newLog(e *env) *cobra.Command {
	var flags logFlags
	cmd := &cobra.Command{
		Use:   "log PATH",
		Short: "List the versions of a file, or the changes below a directory",
		Long: `List the changes to a file, or to everything below a directory, newest first. PATH need not exist
any more.

Each line has the time, the event, the size, the node and user that made the change, and the path.
Events are added, modified, changed (attributes only), renamed and removed. The time is exact, so
@t=, dfs diff and dfs restore take it as it is printed. For a removal, --deleted prints the last
moment at which the file existed.

The log of a file follows its renames and those of the directories above it. Where a file replaced
another, as editors do when they save, the log continues with the replaced one.

Paths are relative to PATH if that is a directory, and otherwise to its parent. Those with
unprintable bytes are quoted as in Go. Directories that you cannot read, then or now, are left out.

After a recovery from a replica that was out of date, changes may be lost. The command then lists
those that have survived, names the interval that is incomplete, and exits with 1. It refuses
a --since at which the state is unknown.`,
		Example: `  dfs log /mnt/dfs/src/main.go
  dfs log -p -n 3 /mnt/dfs/src/main.go          # the last three changes, line by line
  dfs log --since -2h /mnt/dfs/src
  dfs log --deleted /mnt/dfs/src
  dfs log --json /mnt/dfs/src | jq -r '.events[] | select(.user == "ann").path'`,
		Args: needArgs("a path"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := rejectEmptyFlags(cmd, "since", "until"); err != nil {
				return err
			}
			if cmd.Flags().Changed("max-count") && flags.limit < 1 {
				return usageError("dfs log -n 10 PATH", "-n must be at least 1")
			}
			return e.log(cmd.Context(), args[0], flags)
		},
	}
	cmd.Flags().BoolVarP(&flags.patch, "patch", "p", false, "show the changed lines of text files")
	cmd.Flags().BoolVar(&flags.deleted, "deleted", false, "list what was removed below a directory and is still missing")
	cmd.Flags().IntVarP(&flags.limit, "max-count", "n", 0, "list only the newest `N` changes")
	cmd.Flags().StringVar(&flags.since, "since", "", "list the changes at or after this `time` or snapshot")
	cmd.Flags().StringVar(&flags.until, "until", "", "list the changes at or before this `time` or snapshot")
	cmd.Flags().BoolVar(&flags.asJSON, "json", false, "print JSON")
	completeTimes(cmd, "since", "until")
	return cmd
}

func (e *env) log(ctx context.Context, path string, flags logFlags) error {
	resolve := mountcall.Resolve
	list := history.Log
	if flags.deleted {
		resolve = mountcall.ResolveDir
		list = history.Deleted
	}
	target, err := e.findTarget(ctx, path, resolve)
	if err != nil {
		return err
	}
	o := history.LogOptions{Limit: flags.limit}
	if flags.since != "" {
		if o.Since, err = mountcall.ResolveBound(ctx, target, flags.since); err != nil {
			return timeFlagError("since", err)
		}
	}
	if until := cmp.Or(flags.until, target.Time); until != "" {
		if o.Until, err = mountcall.ResolveBound(ctx, target, until); err != nil {
			return timeFlagError("until", err)
		}
		o.Until = max(o.Until, 1)
		if o.Until < o.Since {
			return usageError("swap them", "--since is later than --until")
		}
	}
	log, err := list(ctx, target, o)
	if err != nil {
		return err
	}
	events := log.Events
	p := newHistoryPrinter(e, target, func(yield func(*mountcall.State) bool) {
		for _, event := range events {
			if !yield(cmp.Or(event.New, event.Old)) {
				return
			}
		}
	})
	if flags.asJSON {
		out := p.logJSON(ctx, events, flags.patch)
		for _, g := range log.Gaps {
			out.Gaps = append(out.Gaps, gapJSON{g.After.String(), g.Before.String()})
		}
		err = e.printJSON(out)
	} else {
		err = p.printLog(ctx, events, flags)
	}
	if err != nil || len(log.Gaps) == 0 {
		return err
	}
	return hint.Add(history.GapError("the log is incomplete", log.Gaps),
		"to list only what follows: --since %v", log.Gaps[len(log.Gaps)-1].Before)
}

// author returns the node and the user of an event, each "-" if it was not recorded.
func (p *historyPrinter) author(a mountcall.Author) (node, user string) {
	node = "-"
	user = "-"
	if a.Node != 0 {
		node = a.Node.Name()
	}
	if a.UID != nil {
		user = p.user(*a.UID)
	}
	return node, user
}

func (p *historyPrinter) printLog(ctx context.Context, events []mountcall.Event, flags logFlags) error {
	nodeWidth := 0
	userWidth := 0
	for _, event := range events {
		node, user := p.author(event.Author)
		nodeWidth = max(nodeWidth, len(node))
		userWidth = max(userWidth, len(user))
	}
	for i, event := range events {
		time := event.Time
		size := "-"
		switch {
		case flags.deleted:
			time = event.Old.At
		case event.New != nil:
			time = event.New.At
		}
		s := cmp.Or(event.New, event.Old)
		notes := p.attributeChanges(event)
		if !isDirState(s) && !s.Lost {
			size = describe.Bytes(s.Size)
		}
		if s.Purged {
			notes += "  (purged)"
		} else if s.Lost {
			notes += "  (lost)"
		}
		node, user := p.author(event.Author)
		p.env.print("%s  %-8s  %9s  %-*s  %-*s  %s%s\n", time, event.Action, size, nodeWidth, node, userWidth, user,
			p.subject(event.Action, event.Old, event.New), notes)
		if flags.patch {
			if patch := p.eventPatch(events, i); patch != "" {
				p.printPatch(patch + "\n")
			}
		}
		if err := ctx.Err(); err != nil {
			return err
		}
	}
	return nil
}

// attributeChanges describes a new mode or owner.
func (p *historyPrinter) attributeChanges(event mountcall.Event) string {
	a := p.stateJSON(event.Old)
	b := p.stateJSON(event.New)
	var parts []string
	if a != nil && b != nil && a.Mode != b.Mode {
		parts = append(parts, fmt.Sprintf("mode %s to %s", a.Mode, b.Mode))
	}
	if a != nil && b != nil && (a.UID != b.UID || a.GID != b.GID) {
		parts = append(parts, fmt.Sprintf("owner %s:%d to %s:%d", p.user(a.UID), a.GID, p.user(b.UID), b.GID))
	}
	if parts == nil {
		return ""
	}
	return "  (" + strings.Join(parts, ", ") + ")"
}

// eventPatch returns the changed lines of events[i]. A file that was removed and then added again,
// as by git checkout, is compared with the removed one.
func (p *historyPrinter) eventPatch(events []mountcall.Event, i int) string {
	recreates := func(i int) bool {
		return i >= 0 && i+1 < len(events) && events[i].Action == mountcall.Added &&
			events[i+1].Action == mountcall.Removed && events[i].New.Path == events[i+1].Old.Path
	}
	event := events[i]
	switch {
	case recreates(i):
		return p.patch(events[i+1].Old, event.New)
	case recreates(i - 1):
		return ""
	case event.Action == mountcall.Modified && event.Old == nil:
		return "The previous version is not available\n"
	case event.Action == mountcall.Changed || event.Action == mountcall.Renamed:
		return ""
	}
	return p.patch(event.Old, event.New)
}

// logJSON is the output of dfs log --json.
type logJSON struct {
	Events []eventJSON `json:"events"`
	Gaps   []gapJSON   `json:"gaps,omitempty"` // from which events may be missing
}

type gapJSON struct {
	After  string `json:"after"`
	Before string `json:"before"`
}

type eventJSON struct {
	Time   string           `json:"time"`
	Action mountcall.Action `json:"action"`
	pathJSON
	Size int64 `json:"size"`
	authorJSON
	Old   *stateJSON `json:"old,omitempty"`
	New   *stateJSON `json:"new,omitempty"`
	Patch string     `json:"patch,omitempty"`
}

type authorJSON struct {
	Node   uint32  `json:"node,omitempty"`
	Client uint32  `json:"client,omitempty"`
	UID    *uint32 `json:"uid,omitempty"`
	User   string  `json:"user,omitempty"`
}

func newAuthorJSON(a mountcall.Author, userName func(uid uint32) string) authorJSON {
	j := authorJSON{Node: uint32(a.Node), UID: a.UID}
	if a.Node.IsClient() {
		j.Node = 0
		j.Client = a.Node.ClientNumber()
	}
	if a.UID != nil {
		j.User = userName(*a.UID)
	}
	return j
}

func (p *historyPrinter) logJSON(ctx context.Context, events []mountcall.Event, patch bool) logJSON {
	out := logJSON{Events: []eventJSON{}}
	for i, event := range events {
		s := cmp.Or(event.New, event.Old)
		j := eventJSON{
			Time: event.Time.String(), Action: event.Action, pathJSON: newPathJSON(p.statePath(s)), Size: s.Size,
			authorJSON: newAuthorJSON(event.Author, p.user), Old: p.stateJSON(event.Old), New: p.stateJSON(event.New),
		}
		if patch && ctx.Err() == nil {
			j.Patch = p.eventPatch(events, i)
		}
		out.Events = append(out.Events, j)
	}
	return out
}
