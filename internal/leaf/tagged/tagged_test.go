package tagged

import (
	"errors"
	"reflect"
	"testing"
	"time"
)

type sample struct {
	Name   string         `cbor:"2,keyasint,omitempty"`
	Number uint8          `cbor:"1,keyasint,omitempty"`
	List   []int          `cbor:"3,keyasint,omitempty"`
	Next   *sample        `cbor:"4,keyasint,omitempty"`
	Map    map[string]int `cbor:"5,keyasint,omitempty"`
	Array  [2]byte        `cbor:"6,keyasint,omitzero"`
	Time   time.Time      `cbor:"7,keyasint,omitzero"`
}

var encodings = map[string]sample{
	"\xa0":                               {},
	"\xa2\x01\x07\x02\x42\xff\x00":       {Number: 7, Name: "\xff\x00"},
	"\xa2\x03\x82\x01\x20\x04\xa0":       {List: []int{1, -1}, Next: &sample{}},
	"\xa1\x05\xa2\x41a\x01\x41b\x02":     {Map: map[string]int{"b": 2, "a": 1}},
	"\xa1\x06\x42\x01\x02":               {Array: [2]byte{1, 2}},
	"\xa1\x07\x561970-01-01T00:00:01.5Z": {Time: time.Unix(1, 5e8).UTC()},
}

func TestEncodings(t *testing.T) {
	for encoded, value := range encodings {
		if got := Append([]byte("op"), value); string(got) != "op"+encoded {
			t.Errorf("Append(op, %+v) = %q, want op and %q", value, got, encoded)
		}
		got, err := Unmarshal[sample]([]byte(encoded))
		if err != nil || !reflect.DeepEqual(got, value) {
			t.Errorf("Unmarshal(%q) = %+v, %v, want %+v", encoded, got, err, value)
		}
	}
}

func TestMalformedInput(t *testing.T) {
	for name, encoded := range map[string]string{
		"empty":           "",
		"null":            "\xf6",
		"extra byte":      "\xa0\x00",
		"repeated key":    "\xa2\x01\x01\x01\x02",
		"overflow":        "\xa1\x01\x19\x01\x00",
		"padded number":   "\xa1\x01\x18\x01",
		"empty list":      "\xa1\x03\x80",
		"short array":     "\xa1\x06\x41\x01",
		"long array":      "\xa1\x06\x43\x01\x02\x03",
		"false length":    "\xa1\x03\x99\xff\xff\x00",
		"too long a list": string(Marshal(sample{List: make([]int, MaxElements+1)})),
	} {
		got, err := Unmarshal[sample]([]byte(encoded))
		if err == nil || errors.Is(err, ErrUnknown) || !reflect.DeepEqual(got, sample{}) {
			t.Errorf("%s: got %+v, %v", name, got, err)
		}
	}
}

func TestOldProgramNoticesANewField(t *testing.T) {
	type old struct {
		Number uint8 `cbor:"1,keyasint,omitempty"`
		Next   *old  `cbor:"4,keyasint,omitempty"`
	}
	got, err := Unmarshal[old](Marshal(sample{Number: 1}))
	if err != nil || got.Number != 1 {
		t.Errorf("while the new fields are zero: got %+v, %v", got, err)
	}
	for _, value := range []sample{{Name: "a"}, {Next: &sample{Name: "a"}}} {
		_, err := Unmarshal[old](Marshal(value))
		if !errors.Is(err, ErrUnknown) {
			t.Errorf("%+v: got %v, want ErrUnknown", value, err)
		}
	}
}

func TestTypesThatWouldLoseAField(t *testing.T) {
	type repeated struct {
		A, B int `cbor:"1,keyasint"`
	}
	type unexported struct {
		a int `cbor:"1,keyasint"`
	}
	for _, value := range []any{repeated{}, unexported{a: 1}, struct{ A int }{}, map[int][]*repeated{}, []any{}} {
		func() {
			defer func() {
				if recover() == nil {
					t.Errorf("Marshal accepts %T", value)
				}
			}()
			Marshal(value)
		}()
	}
}

func FuzzUnmarshal(f *testing.F) {
	for encoded := range encodings {
		f.Add([]byte(encoded))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		value, err := Unmarshal[sample](b)
		if err == nil && string(Marshal(value)) != string(b) {
			t.Errorf("%q is a second encoding of %+v", b, value)
		}
	})
}
