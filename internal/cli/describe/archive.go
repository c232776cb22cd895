package describe

import (
	"fmt"
	"strings"
	"text/tabwriter"

	"dfs/internal/backup/archive"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
)

// Chains returns the table of dfs backup status TARGET.
func Chains(chains []archive.ChainInfo) string {
	var text, notes strings.Builder
	table := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "CHAIN\tFULL BACKUP\tLAST MOMENT\tROUNDS\tSIZE")
	var whole hlc.Timestamp
	damaged := false
	for _, c := range chains {
		whole = max(whole, c.Whole)
		first := Timestamp(c.First)
		if c.First == 0 {
			first = "incomplete"
		}
		last := Timestamp(c.Last)
		if c.Archived {
			first = "archived"
			last = "archived"
		}
		fmt.Fprintf(table, "%s\t%s\t%s\t%d\t%s\n", c.Name, first, last, c.Rounds, Bytes(c.Bytes))
		for _, g := range c.Gaps {
			fmt.Fprintf(&notes, "gap: only snapshots and hourly or daily moments from %s to %s\n",
				Timestamp(g.After), Timestamp(g.Before))
		}
		if c.Damage != "" {
			fmt.Fprintf(&notes, "damaged: %s\n", c.Damage)
			damaged = true
		}
	}
	if damaged && whole != 0 {
		fmt.Fprintln(&notes, archive.WholeHint(whole))
	}
	_ = table.Flush() // a strings.Builder cannot fail
	return text.String() + notes.String()
}

// BackupSnapshots returns the table of dfs backup snapshots. A time has all of its digits, because the backup may have
// nothing of the nanosecond before.
func BackupSnapshots(snapshots []archive.Snapshot) string {
	var text strings.Builder
	table := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "NAME\tDIRECTORY\tTIME\tIN THE CLUSTER")
	for _, s := range snapshots {
		state := "exists"
		if s.Deleted != 0 {
			state = "deleted by " + Timestamp(s.Deleted)
		}
		if n := len(s.Former); n > 0 {
			state += ", formerly " + hint.Quote(s.Former[n-1])
		}
		if s.LeftOut {
			state += "; its files were left out of the backup"
		}
		fmt.Fprintf(table, "%s\t%s\t%v\t%s\n", hint.Quote(s.Name), hint.Quote(s.Path), s.At, state)
	}
	_ = table.Flush() // a strings.Builder cannot fail
	return text.String()
}

// Verification returns the output of dfs backup verify.
func Verification(v *archive.Verification) string {
	var text strings.Builder
	for _, problem := range v.Problems {
		fmt.Fprintln(&text, problem)
	}
	what := "the checksums of"
	if v.Decrypted {
		what = "the contents of"
	}
	fmt.Fprintf(&text, "checked %s %s, %s", what, Count(v.Objects, "object"), Bytes(v.Bytes))
	if len(v.Problems) == 0 && v.Latest != 0 {
		fmt.Fprintf(&text, ": the backup is intact up to %s", Timestamp(v.Latest))
	} else if v.Whole != 0 {
		fmt.Fprintf(&text, "\n%s", archive.WholeHint(v.Whole))
	}
	return text.String() + "\n"
}

// BackupResult returns the output of dfs backup restore and get. verb says what they have done.
func BackupResult(r *archive.Result, verb string) string {
	var text strings.Builder
	fmt.Fprintf(&text, "%s %s and %s of data, as of %s\n",
		verb, Count(int(r.Files), "file"), Bytes(r.Bytes), Timestamp(r.At))
	for _, path := range r.LeftOut {
		fmt.Fprintf(&text, "left out of the backup: the contents of %q\n", path)
	}
	for _, damage := range r.Damage {
		fmt.Fprintln(&text, damage)
	}
	for _, path := range r.LostFiles {
		fmt.Fprintf(&text, "lost: %q\n", path)
	}
	for _, name := range r.LostPrograms {
		fmt.Fprintf(&text, "lost: the object or server %q\n", name)
	}
	for _, f := range r.Failed {
		what := "not written"
		if f.Written {
			what = "lacks attributes"
		}
		fmt.Fprintf(&text, "%s: %q: %s\n", what, f.Path, f.Error)
	}
	if r.LostHistory > 0 {
		fmt.Fprintf(&text, "lost: earlier versions of %s\n", Count(r.LostHistory, "file"))
	}
	return text.String()
}
