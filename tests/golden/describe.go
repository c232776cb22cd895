package golden

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"
)

// describe formats a value on one line, with its unexported fields and with what its pointers refer to.
// It leaves out empty fields, so a decoder may return an empty slice for nil.
func describe(v any) string { return describeValue(reflect.ValueOf(v)) }

func describeValue(v reflect.Value) string {
	var parts []string
	switch v.Kind() {
	case reflect.Invalid:
		return "nil"
	case reflect.Pointer, reflect.Interface:
		return describeValue(v.Elem())
	case reflect.String:
		return fmt.Sprintf("%q", v.String())
	case reflect.Struct:
		for field, value := range v.Fields() {
			if !isEmpty(value) && field.Type != reflect.TypeFor[*time.Location]() {
				parts = append(parts, field.Name+":"+describeValue(value))
			}
		}
		return v.Type().Name() + "{" + strings.Join(parts, " ") + "}"
	case reflect.Map:
		for key, value := range v.Seq2() {
			parts = append(parts, describeValue(key)+":"+describeValue(value))
		}
		slices.Sort(parts)
	case reflect.Slice, reflect.Array:
		for _, element := range v.Seq2() {
			parts = append(parts, describeValue(element))
		}
	default:
		return describeNumber(v)
	}
	return "[" + strings.Join(parts, " ") + "]"
}

// describeNumber bypasses the method String, which may give two numbers the same text.
func describeNumber(v reflect.Value) string {
	switch {
	case v.CanInt():
		return fmt.Sprint(v.Int())
	case v.CanUint():
		return fmt.Sprint(v.Uint())
	}
	return fmt.Sprint(v)
}

func isEmpty(v reflect.Value) bool {
	switch v.Kind() {
	case reflect.Slice, reflect.Map:
		return v.Len() == 0
	case reflect.Struct:
		for _, field := range v.Fields() {
			if !isEmpty(field) {
				return false
			}
		}
		return true
	}
	return v.IsZero()
}
