package describe

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/api/health"
	"dfs/internal/leaf/ids"
)

// Status formats the output of dfs status. Without details it fits on a screen. st may come from a
// control.Overview, or have only its Health.
func Status(st *control.Status, details bool) string {
	var b strings.Builder
	b.WriteString(Health(st.Health, st.Now, details))
	if st.Phase == "" {
		return b.String()
	}
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	line := func(format string, args ...any) { fmt.Fprintf(w, format+"\n", args...) }
	phase := string(st.Phase)
	if st.Reason != "" {
		phase += ": " + st.Reason
	}
	switch {
	case st.Client != nil:
		line("\nclient\t%d of cluster %s, %s", st.Client.Number, st.Cluster, phase)
	case st.Node == 0:
		line("\nclient\tof cluster %s, %s", st.Cluster, phase)
	default:
		line("\nnode\t%d of cluster %s, %s", st.Node, st.Cluster, phase)
	}
	if st.Clock.Problem != "" {
		line("clock\t%s", st.Clock.Problem)
	}
	if st.Losses.Count > 0 {
		line("lost\t%s", lossesText(st.Losses, st.Now))
	}
	for _, c := range st.Clients {
		if c.Losses.Count > 0 {
			line("lost\ton client %d: %s", c.Number, lossesText(c.Losses, st.Now))
		}
	}
	if st.Node == 0 {
		writeClient(w, st, details)
		return b.String()
	}
	if trouble := cmp.Or(st.MountProblem, st.MountHides); trouble != "" || details && st.PID != 0 {
		line("mount\t%s", cmp.Or(trouble, orNone(st.Mount)))
	}
	writeLimits(w, st.Limits, details)
	if details && st.PID != 0 {
		writeDetails(w, st)
	}
	if st.Replicas > 0 && len(st.Nodes) > 1 {
		line("layout\t%s", layoutText(st, details))
	}
	if waiting := Rotation(st.Keys); waiting != "" {
		line("keys\t%s", waiting)
	}
	if pending := health.PendingUpgrade(st.Upgrade); pending != "" && st.Health.Verdict != control.OK { // else the summary has it
		line("upgrade\t%s", pending)
	}
	if st.Backup != nil {
		line("backup\t%s", backupText(st.Backup))
	}
	if st.Log.Saved >= 1<<20 {
		line("compression\tsaves %s on this node", Bytes(st.Log.Saved))
	}
	if s := st.Scrub; s != nil && (details || s.Running || s.Corrupt+s.Rebuilds > 0) {
		line("scrub\t%s", scrubText(s, st.Now))
	}
	if len(st.Clients) > 0 && st.Phase == control.Serving && !details {
		line("clients\t%s", clientsText(st.Clients))
	}
	for _, g := range st.Groups {
		for _, m := range g.Mismatches {
			line("replica\t%s", mismatchText(g.Group, m, st.Now))
		}
	}
	w.Flush()
	writeNodes(w, st, details)
	if details && len(st.Subgroups) > 0 {
		line("\nSUBGROUP\tREPLICAS\tGROUP\tDELIVERED\tPERSISTED\tREADABLE UP TO")
		for _, l := range subgroupLines(st.Subgroups) {
			line("%s", l)
		}
		w.Flush()
	}
	writeGroups(w, st, details)
	writePrograms(w, st, details)
	if details && len(st.Clients) > 0 {
		b.WriteString("\n")
		_ = WriteClients(&b, st.Clients) // b cannot fail
	}
	return b.String()
}

// writeDetails describes the process of a node.
func writeDetails(w *tabwriter.Writer, st *control.Status) {
	line := func(format string, args ...any) { fmt.Fprintf(w, format+"\n", args...) }
	line("process\t%d, up %v, dfs %s", st.PID, st.Now.Sub(st.Started).Round(time.Second), st.Program)
	line("data\t%s", st.Data)
	line("log\t%s, %s of it not yet on disk; %s reserved in %d segments, %s free", Bytes(int64(st.Log.End)),
		Bytes(int64(st.Log.End-st.Log.Durable)), Bytes(st.Log.Bytes), st.Log.Segments, Bytes(st.Log.Free))
	if s := st.Log.GC; s != nil {
		line("space\t%s reclaimed %v ago", Bytes(s.Freed), st.Now.Sub(s.Ended).Round(time.Second))
	}
	if st.Log.Storage != "" {
		line("nvm\t%s", st.Log.Storage)
	}
	if st.Retention != nil {
		line("history\t%s, %s", retainedText(st.Retention), Count(st.Retention.SnapshotCount(), "snapshot"))
	}
	limit := "no soft limit" // as in most programs that embed a node
	if st.Memory.Limit < math.MaxInt64 {
		limit = "soft limit " + Bytes(st.Memory.Limit)
	}
	line("memory\t%s resident, %s heap, %s", Bytes(st.Memory.Resident), Bytes(st.Memory.Heap), limit)
	if st.Certificate != nil {
		line("links\t%s, certificate until %s", linksText(st.Links), st.Certificate.UTC().Format("2006-01-02"))
	} else if st.Links != "" {
		line("links\t%s", linksText(st.Links))
	}
	if noRDMA := whyNoRDMA(st); noRDMA != "" {
		line("rdma\tnot used: %s", noRDMA)
	}
	switch {
	case st.View == 0:
		line("view\tnone yet")
	case len(st.Groups) > 0 && st.Groups[0].Unavailable:
		line("view\tnone; the last was %d with members %s", st.View, membersText(st.Members))
	default:
		line("view\t%d with members %s", st.View, membersText(st.Members))
	}
}

// lossesText describes the losses of one mount.
func lossesText(l control.Losses, now time.Time) string {
	return fmt.Sprintf("calls that had returned may have been lost %s ago: %s (%s, %s to programs)",
		Seconds(max(now.Sub(l.Latest), 0)), l.Cause, Count(int(l.Count), "time"), Count(int(l.Errors), "error"))
}

func scrubText(s *control.ScrubStatus, now time.Time) string {
	text := "never completed"
	if !s.Finished.IsZero() {
		text = "completed " + Seconds(now.Sub(s.Finished)) + " ago"
	}
	switch {
	case s.Running:
		text += fmt.Sprintf(", running for %s with up to %s to go", Seconds(now.Sub(s.Due)), Bytes(s.Remaining))
	case s.Due.IsZero():
		text += ", not scheduled"
	default:
		text += ", next in " + Seconds(s.Due.Sub(now))
	}
	if s.Corrupt+s.Rebuilds > 0 {
		text += fmt.Sprintf("; since the start: %s, %d repaired, %s",
			Count(int(s.Corrupt), "corrupt record"), s.Repaired, Count(int(s.Rebuilds), "damaged replica"))
	}
	return text
}

func mismatchText(g ids.Group, m control.Mismatch, now time.Time) string {
	if m.Resolved {
		return fmt.Sprintf("node %d differed from group %d %v ago, and has been rebuilt",
			m.Node, g, max(0, now.Sub(m.At.Time())).Round(time.Second))
	}
	return fmt.Sprintf("node %d DIFFERS from group %d and has not been rebuilt yet; see dfs scrub", m.Node, g)
}

// writeNodes writes the table of nodes.
func writeNodes(w *tabwriter.Writer, st *control.Status, details bool) {
	if len(st.Nodes) <= 1 {
		return
	}
	nodes, note := shorten(st.Nodes, "node", details, func(n control.Node) bool {
		troubled := slices.ContainsFunc(st.Health.Problems, func(p control.Problem) bool { return p.Node == n.Node })
		return n.InView && !n.Leaving && !n.MovePending && !troubled
	})
	zones := details || slices.ContainsFunc(nodes, func(n control.Node) bool { return n.Zone != "" })
	row := func(start, zone, free, link string) {
		if zones {
			start += "\t" + zone
		}
		if details {
			free += "\t" + link
		}
		fmt.Fprintf(w, "%s\t%s\n", start, free)
	}
	fmt.Fprintln(w)
	if len(nodes) > 0 {
		row("NODE\tHOST\tADDRESS\tSTATE", "ZONE", "FREE", "LINK")
	}
	for _, n := range nodes {
		row(fmt.Sprintf("%d\t%s\t%s\t%s", n.Node, cmp.Or(n.Host, "-"), n.Address, nodeText(n, st.Node)),
			cmp.Or(n.Zone, "-"), spaceText(n), linkText(n, whyNoRDMA(st)))
	}
	endTable(w, note)
}

// endTable writes the note of shorten, and aligns the table.
func endTable(w *tabwriter.Writer, note string) {
	if note != "" {
		fmt.Fprintln(w, note)
	}
	w.Flush()
}

func linksText(links string) string {
	if links == control.LinksTLS {
		return "mutual TLS 1.3"
	}
	return "not encrypted"
}

// nodeText describes the state of node n as seen by self.
func nodeText(n control.Node, self ids.NodeID) string {
	text := "not connected"
	switch {
	case n.Node == self:
		text = "this node"
	case n.Connected:
		text = "connected"
	}
	if n.Leaving {
		text += ", leaving"
	}
	if n.Lost {
		text += ", lost"
	}
	if n.MovePending {
		text += ", move pending"
	}
	if n.Slow != "" {
		text += ", slow " + n.Slow
	}
	if n.Lag > 0 {
		text += fmt.Sprintf(", lag %.1fs", n.Lag)
	}
	switch {
	case n.Demoted:
		return text + ", a learner until it keeps up"
	case n.Full:
		return text + ", in the view, its disk is full"
	case n.InView:
		return text + ", in the view"
	case n.Expected:
		return text + ", admitted, not a member yet"
	}
	return text + ", not in the view"
}

func orNone(s string) string {
	if s == "" {
		return "none"
	}
	return s
}

// subgroupLines formats the subgroups, merging data shards with identical rows.
func subgroupLines(subs []control.Subgroup) []string {
	var texts []string
	alike := map[string][]ids.Subgroup{}
	for _, s := range subs {
		text := fmt.Sprintf("\t%s\t%d\t%s\t%s\t%s", replicasText(s), s.Group, s.Delivered, s.Persisted,
			Timestamp(s.Frontier))
		if s.Subgroup == ids.Namespace {
			text = s.Name + text
		}
		if !slices.Contains(texts, text) {
			texts = append(texts, text)
		}
		alike[text] = append(alike[text], s.Subgroup)
	}
	for i, text := range texts {
		if strings.HasPrefix(text, "\t") {
			texts[i] = shardsText(alike[text]) + text
		}
	}
	return texts
}

// shardsText lists data shards, or counts them if the list would be long.
func shardsText(shards []ids.Subgroup) string {
	text := "data " + rangesText(shards)
	if len(text) > 20 {
		text = fmt.Sprintf("%d data shards", len(shards))
	}
	return text
}

// rangesText prints ascending numbers as 1-4,7.
func rangesText(numbers []ids.Subgroup) string {
	var parts []string
	for i := 0; i < len(numbers); {
		last := i
		for last+1 < len(numbers) && numbers[last+1] == numbers[last]+1 {
			last++
		}
		if last == i {
			parts = append(parts, fmt.Sprint(numbers[i]))
		} else {
			parts = append(parts, fmt.Sprintf("%d-%d", numbers[i], numbers[last]))
		}
		i = last + 1
	}
	return strings.Join(parts, ",")
}

// replicasText lists a subgroup's replicas and its backfill targets.
func replicasText(s control.Subgroup) string {
	if len(s.Gaining) == 0 {
		return idsText(s.Replicas)
	}
	return idsText(s.Replicas) + " (adding " + idsText(s.Gaining) + ")"
}

func idsText(nodes []ids.NodeID) string {
	parts := make([]string, len(nodes))
	for i, n := range nodes {
		parts[i] = fmt.Sprint(n)
	}
	return strings.Join(parts, ",")
}

// membersText lists the members and marks the disconnected ones.
func membersText(members []control.Member) string {
	parts := make([]string, len(members))
	for i, m := range members {
		parts[i] = fmt.Sprint(m.Node)
		if !m.Connected {
			parts[i] += " (not connected)"
		}
	}
	return strings.Join(parts, ", ")
}

// ringsText shows how full each sender's ring is.
func ringsText(rings []control.Ring) string {
	parts := make([]string, len(rings))
	for i, r := range rings {
		percent := 0.0
		if r.Size > 0 {
			percent = 100 * float64(r.Used) / float64(r.Size)
		}
		parts[i] = fmt.Sprintf("%.0f%% of %s", percent, Bytes(r.Size))
	}
	return strings.Join(parts, ", ")
}

// whyNoRDMA returns the reason why no link is over RDMA; "" if some are, or if the reasons differ.
func whyNoRDMA(st *control.Status) string {
	why := ""
	for _, n := range st.Nodes {
		if n.Transport == "" {
			continue
		}
		if n.Why == "" || why != "" && n.Why != why {
			return ""
		}
		why = n.Why
	}
	return why
}

// linkText describes a node's transport and why it is not RDMA, unless that reason equals said.
func linkText(n control.Node, said string) string {
	switch {
	case n.Transport == "" && n.Why == "":
		return "-"
	case n.Transport == "":
		return n.Why
	case n.Why == said:
		return n.Transport
	}
	return n.Transport + ": " + n.Why
}

// writeLimits writes the guarantees that do not hold on a mount. Without details, it only names what is missing.
func writeLimits(w io.Writer, limits []control.Limit, details bool) {
	var names []string
	for _, limit := range limits {
		names = append(names, limit.Lacks)
		if details {
			fmt.Fprintf(w, "lacks\t%s: %s\n", limit.Lacks, limit.Text)
		}
	}
	if len(names) > 0 && !details {
		fmt.Fprintf(w, "lacks\t%s; dfs status -v says what that means for this mount\n", strings.Join(names, ", "))
	}
}
