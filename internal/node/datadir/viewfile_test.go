package datadir

import (
	"errors"
	"math"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"dfs/internal/host/config"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/multicast"
	"dfs/sst"
	"dfs/views"
)

// A state that does not fit would stop every member during a view change, and again after each restart.
func TestLargestViewStateFits(t *testing.T) {
	trim := &views.Trim{View: ids.MaxView - 3}
	view := views.View{ID: ids.MaxView - 2, Floor: math.MaxInt64, Ended: trim}
	ranges := slices.Repeat([][2]uint64{{sst.MaxSlots - 1, sst.MaxSlots}}, multicast.MaxPendingRanges/config.MaxNodes)
	for i := range ids.NodeID(config.MaxNodes) {
		node := ^ids.NodeID(0) - config.MaxNodes + i
		view.Members = append(view.Members, views.Member{Node: node, Incarnation: math.MaxUint32})
		view.Nodes = append(view.Nodes, views.Peer{Node: node, Addr: strings.Repeat("a", config.MaxAddressLen)})
		view.MinRings = append(view.MinRings, math.MaxUint64)
		trim.Upto = append(trim.Upto, sst.MaxSlots)
		trim.Pending = append(trim.Pending, ranges)
	}
	d := mustOpen(t, testConfig(t))
	defer d.Close()
	f, _, err := d.OpenView()
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	state := views.PersistentState{View: view, Accepted: &views.Proposal{View: view, Base: view, Trim: trim}}
	if err := f.Save(state); err != nil {
		t.Error(err)
	}
}

// The view file survives torn writes and bit flips, and detects truncation.
func TestViewState(t *testing.T) {
	d := mustOpen(t, testConfig(t))
	defer d.Close()
	state := func(n ids.ViewID) views.PersistentState {
		return views.PersistentState{View: views.View{ID: n, Members: []views.Member{{Node: 1, Incarnation: 2}}}}
	}
	open := func(want views.PersistentState) *ViewFile {
		t.Helper()
		f, got, err := d.OpenView()
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Fatalf("got %+v, %v; want %+v", got, err, want)
		}
		return f
	}
	path := filepath.Join(d.Path, viewName)
	var before []byte
	f := open(views.PersistentState{})
	for id := ids.ViewID(1); id <= 5; id++ {
		before, _ = os.ReadFile(path)
		if err := f.Save(state(id)); err != nil {
			t.Fatal(err)
		}
		f.Close()
		f = open(state(id))
	}
	defer f.Close()
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	changed := func(at int) bool { return at >= len(before) || whole[at] != before[at] }
	read := func(b []byte) (views.PersistentState, error) {
		if os.WriteFile(path, b, 0o600) != nil {
			t.Fatal("write failed")
		}
		v, _, err := d.loadView()
		return v, err
	}
	tried := 0
	for _, at := range []int{0, viewCopySize, 2 * viewCopySize, 3 * viewCopySize} {
		for i := at; i < min(at+viewHeaderSize+64, len(whole)); i++ {
			if !changed(i) {
				continue
			}
			tried++
			broken := slices.Clone(whole)
			broken[i] ^= 0x10
			if got, err := read(broken); err != nil || !reflect.DeepEqual(got, state(5)) {
				t.Errorf("byte %d flipped: %+v, %v", i, got, err)
			}
			torn := append(slices.Clone(whole[:i]), before[i:]...) // as a crash would leave it
			if got, err := read(torn); err != nil ||
				!reflect.DeepEqual(got, state(5)) && !reflect.DeepEqual(got, state(4)) {
				t.Errorf("torn at %d: %+v, %v", i, got, err)
			}
		}
	}
	if tried == 0 {
		t.Error("the last save changed no bytes")
	}
	broken := slices.Clone(whole)
	for at := 0; at < len(whole); at += viewCopySize {
		broken[at] ^= 1
	}
	if _, err := read(broken); errs.KindOf(err) != errs.Corrupt {
		t.Errorf("all copies corrupt: %v", err)
	}
	var lost *viewLostError
	for size := 0; size < len(whole); size += viewCopySize / 8 {
		if got, err := read(whole[:size]); !errors.As(err, &lost) {
			t.Errorf("truncated to %d bytes: %+v, %v", size, got, err)
		}
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if got, _, err := d.loadView(); !errors.As(err, &lost) {
		t.Errorf("file removed: %+v, %v", got, err)
	}
}

// Opening the view file repairs a corrupt copy, so that corruption does not accumulate.
func TestViewStateHeals(t *testing.T) {
	d := mustOpen(t, testConfig(t))
	defer d.Close()
	f, _, err := d.OpenView()
	if err != nil {
		t.Fatal(err)
	}
	path, want := filepath.Join(d.Path, viewName), views.PersistentState{View: views.View{ID: 7}}
	if err := errors.Join(f.Save(want), f.Close()); err != nil {
		t.Fatal(err)
	}
	for _, bad := range []int{2, 3} { // the two copies in slot 1
		b, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		b[bad*viewCopySize+viewHeaderSize] ^= 1
		if err := os.WriteFile(path, b, 0o600); err != nil {
			t.Fatal(err)
		}
		f, got, err := d.OpenView()
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Fatalf("with copy %d damaged: %+v, %v", bad, got, err)
		}
		f.Close()
	}
}
