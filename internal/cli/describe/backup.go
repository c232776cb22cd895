package describe

import (
	"fmt"
	"strings"
	"text/tabwriter"

	"dfs/internal/api/control"
	"dfs/internal/leaf/retention"
)

// Backup formats the output of dfs backup status. b must not be nil.
func Backup(b *control.Backup) string {
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	line := func(format string, args ...any) { fmt.Fprintf(w, format+"\n", args...) }
	if b.Endpoint == "" {
		line("target\t%s", Path(b.Target))
	} else {
		line("target\t%s at %s", Path(b.Target), b.Endpoint)
	}
	if b.Latest == 0 {
		line("latest\tnone until the first full backup is complete; set up %s ago", Seconds(b.Age))
	} else {
		line("latest\t%s, %s", Timestamp(b.Latest), backupAgeText(b))
		if b.Unchanged != 0 {
			line("idle\tnothing has changed from then until %s", Timestamp(b.Unchanged))
		}
		line("chain\t%s in %s since %s", Bytes(b.Bytes), Count(b.Rounds, "round"), Timestamp(b.Chain))
	}
	if b.Full != nil {
		line("full backup\t%s since %s", backupProgressText(b.Full), Timestamp(b.Full.Began))
	}
	if g := b.GivenUp; g != nil && g.NoRoom {
		line("full backup\tgiven up at %s, because it did not fit: %s", Timestamp(g.Ended), oneLine(g.Error))
	} else if g != nil {
		line("full backup\tcancelled at %s", Timestamp(g.Ended))
	}
	if b.Checked != (control.BackupChecked{}) {
		line("checked\t%s", backupCheckedText(b.Checked))
	}
	if b.Pending > 0 {
		line("next round\t%s so far", Bytes(b.Pending))
	}
	line("settings\t%s", backupSettingsText(b.BackupSettings))
	if b.Check > 0 {
		line("check\treads each object back within %s", Age(b.Check))
	}
	for _, r := range b.Recipients {
		line("recipient\t%s", r)
	}
	for _, path := range b.LeftOut {
		line("left out\t%s", Path(path))
	}
	if b.NeedsOldKey {
		line("old key\tstill needed: a new recipient can read nothing until a full backup is complete")
	}
	switch {
	case b.Halted:
		line("halted\t%s", oneLine(b.Error))
	case b.FailingSince != 0:
		line("failing\tsince %s: %s", Timestamp(b.FailingSince), oneLine(b.Error))
	case b.Error != "":
		line("failing\t%s", oneLine(b.Error))
	}
	if b.Damaged {
		line("damaged\t%s", oneLine(b.Damage))
	}
	for _, a := range b.Blocked {
		line("blocked\tnode %d cannot use the target: %s", a.Node, oneLine(a.Error))
	}
	if b.ExpireError != "" {
		line("expiry\texpired chains cannot be deleted: %s", oneLine(b.ExpireError))
	}
	for _, g := range b.Gaps {
		line("gap\t%s to %s has only snapshots, and hourly and daily moments", Timestamp(g.After), Timestamp(g.Before))
	}
	w.Flush()
	return text.String()
}

// backupText sums up a backup for dfs status. b may come from a control.Overview.
func backupText(b *control.Backup) string {
	parts := []string{"nothing to restore yet"}
	if b.Latest != 0 {
		parts[0] = backupAgeText(b)
	}
	if b.Full != nil {
		parts = append(parts, "a full backup has "+backupProgressText(b.Full))
	}
	fine := len(parts)
	if b.Halted {
		parts = append(parts, "halted")
	} else if b.FailingSince != 0 {
		parts = append(parts, "failing")
	}
	if b.Damaged {
		parts = append(parts, "damaged")
	}
	if b.Checked.Error != "" {
		parts = append(parts, "not being checked")
	}
	if b.ExpireError != "" {
		parts = append(parts, "not expiring")
	}
	if len(b.Gaps) > 0 {
		parts = append(parts, Count(len(b.Gaps), "gap"))
	}
	text := Path(b.Target) + ": " + strings.Join(parts, ", ")
	if len(parts) > fine {
		text += "; see dfs backup status"
	}
	return text
}

func backupAgeText(b *control.Backup) string {
	if b.Age > b.LateAfter() {
		return Seconds(b.Age) + " behind, which is late"
	}
	return Seconds(b.Age) + " behind"
}

func backupCheckedText(c control.BackupChecked) string {
	var parts []string
	if c.Present != 0 {
		parts = append(parts, "all objects present at "+Timestamp(c.Present))
	}
	if c.Intact != 0 {
		parts = append(parts, "all checksums right at "+Timestamp(c.Intact))
	}
	if c.Archived {
		parts = append(parts, "except for what is archived")
	}
	if c.Error != "" {
		parts = append(parts, "cannot go on: "+oneLine(c.Error))
	}
	return strings.Join(parts, ", ")
}

func backupProgressText(p *control.BackupProgress) string {
	return fmt.Sprintf("copied %s of about %s", Bytes(p.Copied), Bytes(max(p.Total, p.Copied)))
}

func backupSettingsText(s control.BackupSettings) string {
	keep := "forever"
	if s.Keep != retention.Forever {
		keep = Age(s.Keep)
	}
	text := fmt.Sprintf("interval %s, keep %s", Age(s.Interval), keep)
	if s.Renew > 0 {
		text += ", renew " + Age(s.Renew)
	}
	if s.Limit > 0 {
		text += ", limit " + Bytes(s.Limit) + "/s"
	}
	return text
}

// oneLine keeps the error of a server, which may be a page of text, from breaking a table.
func oneLine(text string) string { return strings.Join(strings.Fields(text), " ") }
