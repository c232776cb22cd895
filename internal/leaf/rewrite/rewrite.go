package rewrite

import (
	"bytes"
	"encoding/json"
	"slices"

	"dfs/internal/leaf/errs"
)

// JSON returns the encoding of next, with those fields of old that type T lacks. old is the encoding that
// next replaces, or empty. The result is old itself if next changes nothing.
//
// An unknown field stays for as long as the object that contains the field. The elements of an array have
// no names, so an element keeps its unknown fields only while its known fields are unchanged. If next may
// have changed such an element, JSON fails with errs.NotSupported. It fails with errs.Corrupt if old is no T.
func JSON[T any](old []byte, next *T) ([]byte, error) {
	text, err := json.Marshal(next)
	if err != nil {
		return nil, errs.Wrap(errs.Invalid, err, "encode %T", next)
	}
	if len(old) == 0 {
		return text, nil
	}
	decoded := new(T)
	if err := json.Unmarshal(old, decoded); err != nil {
		return nil, errs.Wrap(errs.Corrupt, err, "decode %T", next)
	}
	known, err := json.Marshal(decoded)
	if err != nil {
		return nil, errs.Wrap(errs.Invalid, err, "encode %T", next)
	}
	merged, err := merge(old, known, text)
	if err != nil {
		return nil, err
	}
	// The decoder also accepts a known field under a name in another case, which merge takes for unknown.
	decoded = new(T)
	if json.Unmarshal(merged, decoded) != nil {
		return text, nil
	}
	if again, _ := json.Marshal(decoded); !bytes.Equal(again, text) {
		return text, nil
	}
	return merged, nil
}

// merge applies the change from known to next to old. known is old without its unknown fields. It is nil if
// the encoder has omitted the value, as it does with a struct whose known fields are all zero.
func merge(old, known, next json.RawMessage) (json.RawMessage, error) {
	switch {
	case bytes.Equal(known, next):
		return old, nil
	case bytes.Equal(known, old):
		return next, nil
	case isObject(old) && isObject(next):
		return mergeObjects(parse[object](old), parse[object](known), parse[object](next))
	case isArray(old) && isArray(next):
		return mergeArrays(parse[array](old), parse[array](known), parse[array](next))
	}
	return next, nil
}

type (
	object map[string]json.RawMessage
	array  []json.RawMessage
)

func isObject(text json.RawMessage) bool { return bytes.HasPrefix(bytes.TrimSpace(text), []byte("{")) }
func isArray(text json.RawMessage) bool  { return bytes.HasPrefix(bytes.TrimSpace(text), []byte("[")) }

// parse returns nil for a text that is no T.
func parse[T object | array](text json.RawMessage) (parsed T) {
	if json.Unmarshal(text, &parsed) != nil {
		return nil
	}
	return parsed
}

func mergeObjects(old, known, next object) (_ json.RawMessage, err error) {
	for name, value := range old {
		_, isKnown := known[name]
		_, stays := next[name]
		switch {
		case stays:
			next[name], err = merge(value, known[name], next[name])
		case !isKnown:
			next[name] = value
		}
		if err != nil {
			return nil, err
		}
	}
	return json.Marshal(next)
}

var errAmbiguous = errs.New(errs.NotSupported, "cannot change an element with fields of a later release of dfs")

func mergeArrays(old, known, next array) (json.RawMessage, error) {
	if len(old) != len(known) { // a Go array of another length
		return nil, errAmbiguous
	}
	changed := false
	for i, element := range next {
		j := slices.IndexFunc(known, func(k json.RawMessage) bool { return bytes.Equal(k, element) })
		if j < 0 {
			changed = true
			continue
		}
		next[i] = old[j]
		old = slices.Delete(old, j, j+1)
		known = slices.Delete(known, j, j+1)
	}
	for i := range old { // these were removed, or else changed
		if changed && !sameValue(old[i], known[i]) {
			return nil, errAmbiguous
		}
	}
	return json.Marshal(next)
}

// sameValue reports whether two texts differ at most in their spacing and in the order of their fields.
func sameValue(a, b json.RawMessage) bool { return bytes.Equal(canonical(a), canonical(b)) }

func canonical(text json.RawMessage) []byte {
	var value any
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber()
	_ = d.Decode(&value)          // text is part of a valid document
	text, _ = json.Marshal(value) // cannot fail for a decoded value
	return text
}
