package config

import (
	"errors"
	"os"
	"reflect"
	"strings"
	"testing"
	"time"

	"dfs/internal/leaf/errs"
)

const sample = `
cluster = "photos"
id = 1
listen = "10.0.0.1:7940"
data = "/var/lib/dfs"
mount = "/mnt/dfs"
shards = 8
atime = "noatime"
allow_other = false
max_clock_skew = "250ms"
memory = "1GiB"
log_level = "debug"
`

func TestParseConfig(t *testing.T) {
	c, err := Parse([]byte(sample))
	if err != nil {
		t.Fatal(err)
	}
	c = c.WithDefaults()
	if err := c.Validate(); err != nil {
		t.Fatal(err)
	}
	if time.Duration(c.MaxSkew) != 250*time.Millisecond || c.Memory != 1<<30 || *c.AllowOther ||
		c.Atime != NoAtime {
		t.Errorf("got %+v", c)
	}
	text, err := c.Encode()
	if err != nil {
		t.Fatal(err)
	}
	if back, err := Parse(text); err != nil || !reflect.DeepEqual(back, c) {
		t.Errorf("round trip gave %+v, %v\n%s", back, err, text)
	}
}

func TestDefaults(t *testing.T) {
	c := Config{Data: "data"}.WithDefaults()
	if err := c.Validate(); err != nil {
		t.Fatal(err)
	}
	if c.ID != 1 || c.Cluster != "dfs" || !strings.HasPrefix(c.Data, "/") || c.Mount != "" {
		t.Errorf("got %+v", c)
	}
}

// ND1: all errors are reported at once, each with its key.
func TestValidateReportsEverything(t *testing.T) {
	c := Config{
		Cluster: "a b", Listen: "7940", Mount: "/mnt/dfs", Data: "/mnt/dfs/data", Shards: -1,
		Atime:   "strictatime",
		MaxSkew: 1, Memory: 1, LogLevel: "loud",
		Advertise: "h:0",
	}.WithDefaults()
	err := c.Validate()
	var found ValidationErrors
	if !errors.As(err, &found) || errs.KindOf(err) != errs.Invalid {
		t.Fatalf("got %v", err)
	}
	for _, field := range []string{"cluster:", "listen:", "mount:", "shards:", "atime:",
		"max_clock_skew:", "memory:", "log_level:", "advertise:"} {
		if !strings.Contains(err.Error(), "\n  "+field) {
			t.Errorf("ND1: nothing about %s in\n%v", field, err)
		}
	}
}

// A bare number parses as nanoseconds, which is never intended.
func TestDurationsNeedUnits(t *testing.T) {
	for _, field := range []string{"cache", "soft", "catch_up", "lock_grace", "max_clock_skew"} {
		c, err := Parse([]byte("data = \"/d\"\n" + field + " = 300\n"))
		if err == nil {
			err = c.WithDefaults().Validate()
		}
		if err == nil || !strings.Contains(err.Error(), field+": 300ns ") {
			t.Errorf("%s: got %v", field, err)
		}
	}
}

func TestBadTOML(t *testing.T) {
	for text, want := range map[string]string{
		"id = 1\nmounts = \"/m\"\n[peer]\n2 = \"x\"": "configuration has 2 errors:\n" +
			"  line 2: there is no setting \"mounts\"\n  line 3: there is no setting \"peer\"",
		"id = \n":                    "line 1, column",
		"id = \"one\"":               "line 1, column",
		"memory = \"lots\"":          "line 1, column",
		strings.Repeat("#", 1<<20+1): "longer than",
	} {
		_, err := Parse([]byte(text))
		if err == nil || !strings.HasPrefix(err.Error(), want) || errs.KindOf(err) == errs.IO {
			t.Errorf("%.30q: got %v", text, err)
		}
	}
}

func TestSize(t *testing.T) {
	for text, want := range map[string]Size{
		"0": 0, "17": 17, "5B": 5, "3 KiB": 3 << 10, "384MiB": 384 << 20, "2GiB": 2 << 30, "10G": 10 << 30,
		"4194304TiB": 1 << 62,
	} {
		var s Size
		if err := s.UnmarshalText([]byte(text)); err != nil || s != want {
			t.Errorf("%s = %d, %v", text, s, err)
		}
		var back Size
		if err := back.UnmarshalText([]byte(s.String())); err != nil || back != s {
			t.Errorf("round trip of %v gave %v", s, back)
		}
	}
	for _, bad := range []string{"", "MiB", "-1", "1.5GiB", "1MB", "9999999999GiB"} {
		if err := new(Size).UnmarshalText([]byte(bad)); err == nil {
			t.Errorf("%q was accepted", bad)
		}
	}
}

// ND1: no input makes parsing or validation panic.
func FuzzParseConfig(f *testing.F) {
	f.Add([]byte(sample))
	f.Add([]byte("id.2 = 1\n[id]\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		c, err := Parse(text)
		if err != nil {
			return
		}
		if err := c.Validate(); err != nil && !errors.Is(err, errs.Invalid) {
			t.Errorf("Validate: %v", err)
		}
	})
}

// suid and dev are off by default, and only root may enable them.
func TestSuidAndDev(t *testing.T) {
	c, err := Parse([]byte(sample + "\n"))
	if err != nil {
		t.Fatal(err)
	}
	if c.Suid || c.Dev {
		t.Error("suid or dev is on by default")
	}
	c, err = Parse([]byte("suid = true\ndev = true\n" + sample))
	if err != nil || !c.Suid || !c.Dev {
		t.Fatalf("%+v, %v", c, err)
	}
	if err := c.WithDefaults().Validate(); (err == nil) != (os.Geteuid() == 0) {
		t.Errorf("user %d: %v", os.Geteuid(), err)
	}
}
