package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

func TestMain(m *testing.M) {
	if os.Args[0] == supervisorName {
		main()
		return
	}
	m.Run()
}

// sample has tests that append their names to $RAN. TestSlowB then misbehaves as $FAULT says.
const sample = `package p

import (
	"os"
	"syscall"
	"testing"
)

func note(t *testing.T) {
	f, _ := os.OpenFile(os.Getenv("RAN"), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	f.WriteString("PREFIX" + t.Name() + "\n")
}

func TestQuick(t *testing.T) { note(t) }
func TestSlowA(t *testing.T) { note(t) }

func TestParts(t *testing.T) {
	t.Run("slow", note)
	t.Run("slower", note)
}

func TestSlowB(t *testing.T) {
	note(t)
	switch os.Getenv("FAULT") {
	case "fail":
		t.Fail()
	case "exit":
		os.Exit(0)
	case "kill":
		syscall.Kill(os.Getpid(), syscall.SIGKILL)
	}
}
`

func TestRunner(t *testing.T) {
	t.Chdir(t.TempDir())
	err := os.CopyFS(".", fstest.MapFS{
		"go.mod":         {Data: []byte("module m\n")},
		"tests/long.txt": {Data: []byte("# TestQuick\nTestSlowA\nTestSlow.*\nTestParts/slow\n")},
		slowestList:      {Data: []byte("TestSlowB\nTestParts/slow\n")},
		"a/p/p_test.go":  {Data: []byte(strings.Replace(sample, "PREFIX", "", 1))},
		"b/p/p_test.go":  {Data: []byte(strings.Replace(sample, "PREFIX", "b.", 1))},
		"none/none.go":   {Data: []byte("package none\n")},
		"bad/x_test.go":  {Data: []byte("package bad\nvar _ = undefined\n")},
	})
	if err != nil {
		t.Fatal(err)
	}
	const long = "TestParts/slow TestSlowA TestSlowB"
	for _, c := range []struct {
		args, fault, ran string
		fails            bool
	}{
		{args: "-only=quick ./a/p ./b/p", ran: "TestParts/slower TestQuick b.TestParts/slower b.TestQuick"},
		{args: "-only=long -p=3 ./a/p", ran: long},
		{args: "-only=long -together ./a/p", ran: long},
		{args: "-only=long -part=1 ./a/p", ran: "TestSlowA"},
		{args: "-only=long -part=2 ./a/p", ran: "TestParts/slow TestSlowB"},
		{args: "-only=quick -part=1 ./a/p", fails: true},
		{args: "./b/p -- -test.run=Quick", ran: "b.TestQuick"},
		{args: "-only=long ./a/p", fault: "fail", ran: long, fails: true},
		{args: "-only=long ./a/p", fault: "exit", ran: long, fails: true},
		{args: "-only=long ./a/p", fault: "kill", ran: long, fails: true},
		{args: "./none", fails: true},
		{args: "./bad", fails: true},
	} {
		record := filepath.Join(t.TempDir(), "ran")
		t.Setenv("RAN", record)
		t.Setenv("FAULT", c.fault)
		var out strings.Builder
		err := run(t.Context(), strings.Fields(c.args), &out)
		text, _ := os.ReadFile(record) // absent if no test ran
		ran := strings.Fields(string(text))
		slices.Sort(ran)
		if (err != nil) != c.fails || strings.Join(ran, " ") != c.ran {
			t.Errorf("%+v: ran %q with the error %v\n%s", c, ran, err, &out)
		}
	}

	// A binary that is up to date is not linked again. The link of the binary below would replace
	// the file, and the hard link keeps the number of the old inode from being reused.
	const binary = "bin/tests/1/p.test"
	if err := os.Link(binary, "kept"); err != nil {
		t.Fatal(err)
	}
	if _, err := build([]string{"./b/p"}, "bin/tests"); err != nil {
		t.Fatal(err)
	}
	before, _ := os.Stat("kept")
	after, _ := os.Stat(binary)
	if !os.SameFile(before, after) {
		t.Error("the binary was linked twice")
	}
}
