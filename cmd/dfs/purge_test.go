package main

import (
	"encoding/json"
	"strings"
	"testing"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
)

// The plan, the result and the JSON of a purge mention the backup, unless there is known to be none.
func TestPurgeMentionsBackup(t *testing.T) {
	const remove = `"remove_with":["dfs backup sync --full","dfs backup expire"]}`
	backup := &control.Backup{BackupSettings: control.BackupSettings{Target: "s3://b/p"}}
	for name, c := range map[string]struct {
		overview   *control.Overview
		err        error
		text, json string
	}{
		"no backup": {overview: &control.Overview{Phase: control.Serving}},
		"a backup": {
			overview: (&control.Status{Phase: control.Serving, Backup: backup}).Overview(),
			text:     "the backup at s3://b/p still has these contents", json: `{"target":"s3://b/p",` + remove,
		},
		"no home": {
			overview: &control.Overview{Phase: control.Waiting}, text: "if the cluster has", json: "{" + remove,
		},
		"no answer": {err: errs.Unavailable, text: "if the cluster has", json: "{" + remove},
	} {
		report := purgeReport{Record: &auditReport{}, Backup: findBackupRemains(c.overview, c.err)}
		for _, text := range []string{report.planText(), report.resultText()} {
			advises := strings.Contains(text, "\n  dfs backup sync --full && dfs backup expire\n")
			if !strings.Contains(text, c.text) || advises != (c.text != "") {
				t.Errorf("%s:\n%s", name, text)
			}
		}
		var got struct{ Backup json.RawMessage }
		data, err := json.Marshal(report)
		if err != nil || json.Unmarshal(data, &got) != nil || string(got.Backup) != c.json {
			t.Errorf("%s: %s, %v", name, data, err)
		}
	}
}

// A purge fails if it has spared a file that may have been at the path of a sibling.
func TestPurgeReportsSparedSibling(t *testing.T) {
	report := purgeReport{Siblings: []siblingReport{{Path: "/m/key~", Included: true}, {Path: "/m/key.bak", Included: true}}}
	if err := report.checkComplete(); err != nil {
		t.Errorf("nothing is spared, but: %v", err)
	}
	report.siblingErr = errs.Busy
	if report.checkComplete() == nil {
		t.Error("the error of a sibling is lost")
	}
	report.Siblings[1].Spared = 2
	err := report.checkComplete()
	if err == nil || !strings.Contains(err.Error(), "2 files that may have been at /m/key.bak") {
		t.Errorf("got %v", err)
	}
}
