package interpose

import (
	"bytes"
	"maps"
	"testing"
)

func FuzzDecoder(f *testing.F) {
	f.Add(append(header{recordData, 2, 7}.append(header{kind: recordHello}.append(nil)), "ok"...))
	f.Fuzz(func(t *testing.T, input []byte) {
		for d := newDecoder(bytes.NewReader(input)); ; {
			h, payload, err := d.next()
			if err != nil {
				return
			}
			if len(payload) != int(h.size) || h.size > maxOutput {
				t.Fatalf("%+v has %d bytes", h, len(payload))
			}
		}
	})
}

// The scripts that are found do not depend on how the input is split.
func FuzzScriptFinder(f *testing.F) {
	f.Add([]byte("PING\r\n"+resp("SET", "EVAL", "x")+resp("eval", "return 1", "0")+resp("SCRIPT", "LOAD", "")),
		uint8(2))
	f.Fuzz(func(t *testing.T, input []byte, size uint8) {
		whole, parts := map[string]struct{}{}, map[string]struct{}{}
		new(respScanner).scan(input, whole)
		for s := new(respScanner); len(input) > 0; {
			n := min(len(input), 1+int(size))
			s.scan(input[:n], parts)
			input = input[n:]
		}
		if !maps.Equal(whole, parts) {
			t.Fatalf("whole %q, in parts %q", whole, parts)
		}
	})
}

func FuzzState(f *testing.F) {
	f.Add([]byte("\x0a\"k\" 1 2 3\n\x01v\x00"))
	f.Fuzz(func(t *testing.T, input []byte) {
		r := newStateReader(bytes.NewReader(input))
		for field := new(bytes.Buffer); r.field(field) == nil; {
			if it, err := parseItem(field.String()); err == nil {
				if again, err := parseItem(it.String()); again != it || err != nil {
					t.Fatalf("%v became %v: %v", it, again, err)
				}
			}
		}
	})
}

func FuzzServerText(f *testing.F) {
	f.Add("key=a%20b exp=-1 la=1 cas=2")
	f.Add("user default on\nrename-command SHUTDOWN \"\"\n")
	f.Fuzz(func(t *testing.T, text string) {
		parseListed(text)
		nextMemcachedOptions([]string{text})
		c := splitRedisConfig(text)
		c.check()
		c.rebase(nil, splitRedisConfig(text)).render("")
	})
}
