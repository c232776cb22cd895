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
		whole, parts := &newScriptFinder().Found, &newScriptFinder().Found
		new(respScanner).scan(input, whole)
		for s := new(respScanner); len(input) > 0; {
			n := min(len(input), 1+int(size))
			s.scan(input[:n], parts)
			input = input[n:]
		}
		if !maps.Equal(whole.Scripts, parts.Scripts) {
			t.Fatalf("whole %v, in parts %v", whole, parts)
		}
	})
}

func FuzzItem(f *testing.F) {
	f.Add("ms AAEgCg== 1 F2 T3 O4 q b\r\n")
	f.Add("add k 1 2 3\r\n")
	f.Fuzz(func(t *testing.T, line string) {
		if it, size, err := parseItem(line); err == nil {
			if again, n, err := parseItem(it.command(int(size))); again != it || n != size || err != nil {
				t.Fatalf("%v became %v: %v", it, again, err)
			}
		}
	})
}

func FuzzServerText(f *testing.F) {
	f.Add("key=a%20b exp=-1 la=1 cas=2")
	f.Add("user default on\nrename-command SHUTDOWN \"\"\n")
	f.Fuzz(func(t *testing.T, text string) {
		parseListed(text)
		skipUsedMemory([]byte(text))
		loginPacket([]byte(text), "password")
		findInitFile("", []string{text})
		nextMemcachedOptions([]string{text})
		c := splitRedisConfig(text)
		c.check()
		c.rebase(nil, splitRedisConfig(text)).render("")
	})
}
