package node

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/identity"
	"dfs/internal/ids"
	"dfs/tests/testenv"
	"dfs/views"
)

// The view state that was saved last is there again, whatever of the next one a crash left, and though bits of it rot.
func TestViewState(t *testing.T) {
	d := mustOpen(t, testConfig(t))
	defer d.Close()
	state := func(n ids.ViewID) views.PersistentState {
		return views.PersistentState{View: views.View{ID: n, Members: []views.Member{{Node: 1, Incarnation: 2}}}}
	}
	open := func(want views.PersistentState) *viewFile {
		t.Helper()
		f, got, err := d.openView()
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
		if err := f.save(state(id)); err != nil {
			t.Fatal(err)
		}
		f.close()
		f = open(state(id))
	}
	defer f.close()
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
	for _, at := range []int{0, viewPlace, 2 * viewPlace, 3 * viewPlace} {
		for i := at; i < min(at+viewHead+64, len(whole)); i++ {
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
			if got, err := read(torn); err != nil || !reflect.DeepEqual(got, state(5)) && !reflect.DeepEqual(got, state(4)) {
				t.Errorf("torn at %d: %+v, %v", i, got, err)
			}
		}
	}
	if tried == 0 {
		t.Error("the last saving changed nothing")
	}
	broken := slices.Clone(whole)
	for at := 0; at < len(whole); at += viewPlace {
		broken[at] ^= 1
	}
	if _, err := read(broken); errs.KindOf(err) != errs.Corrupt {
		t.Errorf("nothing is whole: %v", err)
	}
	var forgotten *forgottenError
	for size := 0; size < len(whole); size += viewPlace / 8 {
		if got, err := read(whole[:size]); !errors.As(err, &forgotten) {
			t.Errorf("cut to %d bytes it says %+v, %v", size, got, err)
		}
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if got, _, err := d.loadView(); !errors.As(err, &forgotten) {
		t.Errorf("without it: %+v, %v", got, err)
	}
}

// Each start heals what has rotted of the view state, so that it never comes to both copies.
func TestViewStateHeals(t *testing.T) {
	d := mustOpen(t, testConfig(t))
	defer d.Close()
	f, _, err := d.openView()
	if err != nil {
		t.Fatal(err)
	}
	path, want := filepath.Join(d.Path, viewName), views.PersistentState{View: views.View{ID: 7}}
	if err := errors.Join(f.save(want), f.close()); err != nil {
		t.Fatal(err)
	}
	for _, bad := range []int{2, 3} { // the copies of the second saving
		b, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		b[bad*viewPlace+viewHead] ^= 1
		if err := os.WriteFile(path, b, 0o600); err != nil {
			t.Fatal(err)
		}
		f, got, err := d.openView()
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Fatalf("with copy %d damaged: %+v, %v", bad, got, err)
		}
		f.close()
	}
}

// The view state of before format 9 may be short, or not be there yet.
func TestOlderViewState(t *testing.T) {
	c := testConfig(t)
	mustOpen(t, c).Close()
	id, err := readIdentity(c.Data)
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(c.Data, viewName)
	want := views.PersistentState{View: views.View{ID: 3}}
	for _, state := range []views.PersistentState{{}, want} {
		id.Format = 8
		err := errors.Join(writeIdentity(c.Data, id), os.Remove(path))
		if state.View.ID != 0 {
			err = errors.Join(err, os.WriteFile(path, encodeView(state, 5), 0o600))
		}
		if err != nil {
			t.Fatal(err)
		}
		d := mustOpen(t, c)
		if got, _, err := d.loadView(); err != nil || !reflect.DeepEqual(got, state) {
			t.Errorf("got %+v, %v; want %+v", got, err, state)
		}
		d.Close()
	}
}

// A node that does not know any more who belongs to its cluster says so, and does not begin another one.
func TestForgotten(t *testing.T) {
	made, err := Init(Config{Cluster: "photos", Data: filepath.Join(t.TempDir(), "data"), Listen: testenv.FreeAddress(t)})
	if err != nil {
		t.Fatal(err)
	}
	r, err := newRoster(made.Config.Data, 1, made.Nodes, nil)
	if err == nil {
		err = r.accept(identity.Name{Cluster: "photos", Node: 2, AdmittedAt: 5})
	}
	if err := errors.Join(err, os.Truncate(filepath.Join(made.Config.Data, viewName), viewPlace)); err != nil {
		t.Fatal(err)
	}
	err = Run(t.Context(), made.Config, Options{Ready: func(Config) { t.Error("it serves") }})
	if errs.KindOf(err) != errs.Corrupt || !strings.Contains(hint.Of(err), "dfs node replace 1") {
		t.Errorf("%v, hint %q", err, hint.Of(err))
	}
}

// A node knows that its log is gone, at every start until it is in a view again. One that was in no view has lost nothing.
func TestLogLost(t *testing.T) {
	d := mustOpen(t, testConfig(t))
	defer d.Close()
	expect := func(when string, want bool) {
		t.Helper()
		if lost, err := d.logLost(); err != nil || lost != want {
			t.Errorf("%s the log is lost: %v, %v", when, lost, err)
		}
	}
	expect("of a new node", false)
	f, _, err := d.openView()
	if err == nil {
		err = f.save(views.PersistentState{View: views.View{ID: 3}})
	}
	if err != nil {
		t.Fatal(err)
	}
	f.close()
	expect("without segments", true)
	if err := os.WriteFile(filepath.Join(d.Segments(), "segment"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	expect("at the next start", true)
	if err := d.logFound(); err != nil {
		t.Fatal(err)
	}
	expect("in a view again", false)
}

// What another version of the program wrote is said to be that, not to be damaged.
func TestOtherFormat(t *testing.T) {
	c := testConfig(t)
	mustOpen(t, c).Close()
	path := filepath.Join(c.Data, identityName)
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, format := range []int{oldestFormat - 1, Format + 1} {
		other := strings.Replace(string(text), fmt.Sprint("format = ", Format), fmt.Sprint("format = ", format), 1)
		if err := os.WriteFile(path, []byte(other), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := OpenDataDir(c); errs.KindOf(err) != errs.NotSupported || !strings.Contains(err.Error(), "another version of dfs wrote it") ||
			!strings.Contains(hint.Of(err), "dfs version") {
			t.Errorf("format %d: %v, hint %q", format, err, hint.Of(err))
		}
	}
}

// A data directory of an older program is taken over, and that program then refuses it.
func TestOlderFormat(t *testing.T) {
	c := testConfig(t)
	mustOpen(t, c).Close()
	id, err := readIdentity(c.Data)
	if err != nil {
		t.Fatal(err)
	}
	id.Format = oldestFormat
	if err := writeIdentity(c.Data, id); err != nil {
		t.Fatal(err)
	}
	mustOpen(t, c).Close()
	if id, err = readIdentity(c.Data); err != nil || id.Format != Format {
		t.Errorf("after it was opened the format is %d, %v", id.Format, err)
	}
}

func TestFloor(t *testing.T) {
	d := mustOpen(t, testConfig(t))
	defer d.Close()
	for want := range 3 {
		f, got, err := d.openFloor()
		if err != nil || int(got) != want {
			t.Fatalf("floor %d, %v; want %d", got, err, want)
		}
		if err := f.save(got + 1); err != nil {
			t.Fatal(err)
		}
		f.close()
	}
	if err := os.WriteFile(filepath.Join(d.Path, floorName), []byte("torn"), 0o600); err != nil {
		t.Fatal(err)
	}
	if f, got, err := d.openFloor(); err != nil || got != 0 {
		t.Errorf("a torn floor is %d, %v", got, err)
	} else {
		f.close()
	}
}
