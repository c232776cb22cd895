package namespace

import (
	"reflect"
	"testing"

	"dfs/internal/leaf/ids"
)

// An author changes nothing else about an operation, and a truncated one is rejected.
func TestWithAuthor(t *testing.T) {
	author := ids.Author{Node: ids.ClientID(3), UID: 1000, Process: 4711}
	for _, op := range ops {
		want := author
		if !TakesAuthor(op.Encode()) {
			want = ids.Author{}
		}
		plain, _ := Decode(op.Encode())
		encoded := WithAuthor(op.Encode(), author)
		if got, err := Decode(encoded); err != nil || !reflect.DeepEqual(got, plain) || AuthorOf(encoded) != want {
			t.Errorf("%+v became %+v by %v: %v", op, got, AuthorOf(encoded), err)
		}
		if _, err := Decode(encoded[:len(encoded)-1]); err == nil && want == author {
			t.Errorf("%+v decodes with a truncated author", op)
		}
	}
}
