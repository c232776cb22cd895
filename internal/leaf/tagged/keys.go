package tagged

import (
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// checked is the set of types that mustHaveKeys has accepted.
var checked sync.Map

// mustHaveKeys panics unless every struct field within t has a key of its own. Without any error,
// the library would leave out an unexported field, and both of two fields that share a key.
func mustHaveKeys(t reflect.Type) {
	if _, ok := checked.Load(t); !ok {
		checkType(t, map[reflect.Type]bool{})
		checked.Store(t, true)
	}
}

func checkType(t reflect.Type, seen map[reflect.Type]bool) {
	if seen[t] || t == reflect.TypeFor[time.Time]() {
		return
	}
	seen[t] = true
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array:
		checkType(t.Elem(), seen)
	case reflect.Map:
		checkType(t.Key(), seen)
		checkType(t.Elem(), seen)
	case reflect.Struct:
		checkFields(t, seen)
	case reflect.Interface:
		panic(fmt.Sprintf("tagged: the interface %v cannot be decoded", t))
	}
}

func checkFields(t reflect.Type, seen map[reflect.Type]bool) {
	used := map[int]bool{}
	for field := range t.Fields() {
		tag := field.Tag.Get("cbor")
		if tag == "-" {
			continue
		}
		options := strings.Split(tag, ",")
		key, err := strconv.Atoi(options[0])
		if err != nil || !slices.Contains(options, "keyasint") || used[key] || !field.IsExported() {
			panic(fmt.Sprintf("tagged: %v.%s must be exported and have an integer key of its own", t, field.Name))
		}
		used[key] = true
		checkType(field.Type, seen)
	}
}
