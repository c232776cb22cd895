package scrub

import (
	"cmp"
	"strings"
	"testing"
	"testing/synctest"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

func TestRun(t *testing.T) {
	responses := map[string]*control.Scrub{
		"done":     {Done: true},
		"more":     {Done: true, Groups: []ids.Group{0, 4}},
		"damage":   {Next: 1, Damaged: []string{"a record"}},
		"rebuild":  {Rebuild: &control.Rebuild{Reason: "the index"}},
		"starting": {Rebuild: &control.Rebuild{Starting: true}},
		"gone":     nil,
	}
	const rebuilt = "rebuilt the replica of group 0: the index"
	for _, c := range []struct {
		script   string // the node repeats the last response
		kind     errs.Kind
		findings string
	}{
		{"done", errs.OK, ""},
		{"more damage done", errs.Corrupt, "damaged: a record"},
		{"damage rebuild gone done", errs.OK, rebuilt},
		{"rebuild done damage done", errs.Corrupt, rebuilt + "; damaged: a record"},
		{"rebuild done rebuild done", errs.Corrupt, rebuilt + "; damaged: the index"},
		{"rebuild", errs.Corrupt, "damaged: the index"},
		{"starting done rebuild done", errs.OK, rebuilt},
		{"starting", errs.Unavailable, ""},
		{"damage", errs.Invalid, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			script := strings.Fields(c.script)
			ask := func(control.ScrubRequest) (*control.Scrub, error) {
				r := responses[script[0]]
				if len(script) > 1 {
					script = script[1:]
				}
				if r == nil {
					return nil, errs.Unavailable
				}
				return r, nil
			}
			result, err := Run(t.Context(), Config{
				Ask: ask, Progress: func(string, int64, int64) {}, Stalled: func(ids.Group, string) {},
			})
			if errs.KindOf(cmp.Or(err, result.Damage)) != c.kind || strings.Join(result.Findings, "; ") != c.findings {
				t.Errorf("%+v: got %+v, %v", c, result, err)
			}
		})
	}
}
