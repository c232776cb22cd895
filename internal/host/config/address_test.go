package config

import "testing"

func TestWithPortOf(t *testing.T) {
	for address, want := range map[string]string{
		"": "", "0.0.0.0": "0.0.0.0:7", "host": "host:7", "::": "[::]:7", "[fd00::1]": "[fd00::1]:7",
		":1": ":1", "host:1": "host:1", "[fd00::1]:1": "[fd00::1]:1",
	} {
		if got := withPortOf(address, "other:7"); got != want {
			t.Errorf("%q: got %q, want %q", address, got, want)
		}
	}
}
