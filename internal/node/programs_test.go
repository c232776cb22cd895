package node

import (
	"reflect"
	"strings"
	"testing"

	"dfs/internal/api/control"
	"dfs/internal/streams"
	"dfs/internal/streams/hub"
)

// The status takes any text from a program, and shows it as one short line.
func TestDescribeProgram(t *testing.T) {
	got := describeProgram(&hub.Root{Name: "cache", State: streams.State{
		Spec: []byte(`{"kind": "service", "summary": "` + strings.Repeat("x", 1000) + `", "more": 1}`),
		Members: streams.Members{
			{ID: streams.MemberID{Node: 3}, Info: []byte("junk")},
			{ID: streams.MemberID{Node: 1}, Ready: true, Info: []byte(`{"status": "a\tb\n\u001bc"}`)},
		},
	}})
	want := control.Program{
		Name: "cache", Kind: "service", Summary: strings.Repeat("x", maxTextBytes) + "...",
		Copies: []control.Copy{{Node: 1, Ready: true, Status: "a b  c"}, {Node: 3}},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
