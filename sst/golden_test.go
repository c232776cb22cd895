package sst

import (
	"fmt"
	"reflect"
	"testing"

	"dfs/internal/leaf/ids"
	"dfs/tests/golden"
)

// Members write their rows into each other's memory, so they must agree on every column. A sample is a method of
// Layout, which makes a new column a new sample.
func TestGoldenLayout(t *testing.T) {
	var methods []string
	for method := range reflect.TypeFor[Layout]().Methods() {
		if method.Type.NumOut() == 1 && method.Type.Out(0).Kind() == reflect.Int {
			methods = append(methods, method.Name)
		}
	}
	golden.Check(t, "sst-layout", methods, func(name string) []byte {
		b := []byte(name)
		for _, members := range []int{2, 5} {
			method := reflect.ValueOf(Layout{Members: members}).MethodByName(name)
			args := []reflect.Value{reflect.ValueOf(ids.Rank(1))}[:method.Type().NumIn()]
			b = fmt.Append(append(b, ' '), method.Call(args)[0].Int())
		}
		return b
	}, nil)
}
