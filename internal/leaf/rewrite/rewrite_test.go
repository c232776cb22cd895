package rewrite

import (
	"encoding/json"
	"reflect"
	"testing"

	"dfs/internal/leaf/errs"
)

type item struct {
	N int64 `json:"n,omitempty"`
}

type record struct {
	A     int             `json:"a,omitempty"`
	Inner item            `json:"inner,omitzero"`
	Map   map[string]item `json:"map,omitempty"`
	List  []item          `json:"list,omitempty"`
}

func TestJSON(t *testing.T) {
	for name, c := range map[string]struct {
		old    string
		change func(*record)
		want   string
		kind   errs.Kind
	}{
		"nothing unknown": {`{"a":1}`, func(r *record) { r.A = 2 }, `{"a":2}`, errs.OK},
		"no change":       {`{"x":1, "a":1}`, func(*record) {}, `{"x":1, "a":1}`, errs.OK},
		"a field":         {`{"a":1,"x":18446744073709551615}`, func(r *record) { r.A = 2 }, `{"a":2,"x":18446744073709551615}`, errs.OK},
		"a cleared field": {`{"a":1,"x":1}`, func(r *record) { r.A = 0 }, `{"x":1}`, errs.OK},
		"a nested field":  {`{"inner":{"n":1,"x":1}}`, func(r *record) { r.Inner.N = 2 }, `{"inner":{"n":2,"x":1}}`, errs.OK},
		"an omitted struct": {
			`{"inner":{"x":1}}`, func(r *record) { r.Inner.N = 2 }, `{"inner":{"n":2,"x":1}}`, errs.OK,
		},
		"a map": {
			`{"map":{"p":{"x":1},"q":{"x":2}}}`, func(r *record) { r.Map = map[string]item{"p": {1}, "r": {2}} },
			`{"map":{"p":{"n":1,"x":1},"r":{"n":2}}}`, errs.OK,
		},
		"elements that move": {
			`{"list":[{"n":1,"x":1},{"n":2,"x":2},{"n":3}]}`, func(r *record) { r.List = []item{{2}, {4}, {1}} },
			`{"list":[{"n":2,"x":2},{"n":4},{"n":1,"x":1}]}`, errs.OK,
		},
		"a removed element": {
			`{"list":[{"n":1,"x":1},{"n":2}]}`, func(r *record) { r.List = r.List[1:] }, `{"list":[{"n":2}]}`, errs.OK,
		},
		"a changed element": {`{"list":[{"n":1,"x":1}]}`, func(r *record) { r.List[0].N = 2 }, ``, errs.NotSupported},
		"another type":      {`{"a":"one"}`, func(*record) {}, ``, errs.Corrupt},
	} {
		var r record
		_ = json.Unmarshal([]byte(c.old), &r)
		c.change(&r)
		if got, err := JSON([]byte(c.old), &r); string(got) != c.want || errs.KindOf(err) != c.kind {
			t.Errorf("%s: got %s, %v; want %s, %v", name, got, err, c.want, c.kind)
		}
	}
}

// Whatever the old text has, a reader of the result finds exactly the new value.
func FuzzJSON(f *testing.F) {
	f.Add(`{"a":1,"x":[1],"inner":{"x":1},"map":{"p":{"x":1}},"list":[{"n":1,"x":1}]}`, `{"map":{"p":{"n":1}},"list":[{"n":1},{}]}`)
	f.Add(`{"A":1,"inner":{"N":1}}`, `{"inner":{"n":2}}`)
	f.Fuzz(func(t *testing.T, old, next string) {
		var want, got record
		if json.Unmarshal([]byte(next), &want) != nil {
			return
		}
		text, err := JSON([]byte(old), &want)
		if err != nil {
			return
		}
		err = json.Unmarshal(text, &got)
		a, _ := json.Marshal(got)
		b, _ := json.Marshal(want)
		if err != nil || !reflect.DeepEqual(a, b) {
			t.Errorf("%s reads as %s, want %s: %v", text, a, b, err)
		}
	})
}
