// Checks with Porcupine whether the calls on each key are linearizable. The model is written from docs/keys.md, and shares no
// code with sim/checker.
//
// The standard input is a JSON object with the calls of each key, as src/history.rs defines them. The standard output is a JSON
// object with "Ok", "Illegal" or "Unknown" for each key.
package main

import (
	"encoding/json"
	"log"
	"math"
	"os"
	"time"

	"github.com/anishathalye/porcupine"
)

// After this time the search for one key's order ends with "Unknown".
const searchTimeout = 10 * time.Second

// The zero value is a key that does not exist.
type key struct {
	Enabled bool
	Primary uint32
	Label   uint32
}

type call struct {
	Began, Ended               int64
	Operation, Outcome, Reason string
	Label, Version             uint32
	State                      key
}

// apply returns the key after the call, or the reason for which a node must refuse the call.
func apply(k key, c call) (after key, refusal string) {
	exists := k.Primary > 0
	switch {
	case c.Operation == "CreateKey" && exists:
		return k, "already_exists"
	case c.Operation == "CreateKey":
		return key{Enabled: true, Primary: 1, Label: c.Label}, ""
	case !exists:
		return k, "not_found"
	case !k.Enabled && (c.Operation == "Encrypt" || c.Operation == "RotateKey"):
		return k, "disabled"
	}
	switch c.Operation {
	case "UpdateKey":
		k.Label = c.Label
	case "RotateKey":
		k.Primary++
	case "EnableKey", "DisableKey":
		k.Enabled = c.Operation == "EnableKey"
	}
	return k, ""
}

func step(state, input, _ any) (bool, any) {
	c := input.(call)
	after, refusal := apply(state.(key), c)
	switch {
	case c.Outcome == "unknown":
		return true, after
	case c.Outcome == "refused":
		return refusal != "" && refusal == c.Reason, after
	case c.Operation == "Encrypt":
		return refusal == "" && c.Version == after.Primary, after
	default:
		return refusal == "" && c.State == after, after
	}
}

func check(calls []call) porcupine.CheckResult {
	operations := make([]porcupine.Operation, len(calls))
	for i, c := range calls {
		operations[i] = porcupine.Operation{Input: c, Call: c.Began, Return: c.Ended}
		if c.Outcome == "unknown" {
			// A change that never took effect is ordered after all answers.
			operations[i].Return = math.MaxInt64
		}
	}
	model := porcupine.Model{Init: func() any { return key{} }, Step: step}
	return porcupine.CheckOperationsTimeout(model, operations, searchTimeout)
}

func main() {
	var histories map[string][]call
	if err := json.NewDecoder(os.Stdin).Decode(&histories); err != nil {
		log.Fatalf("reading the calls: %v", err)
	}
	results := make(map[string]porcupine.CheckResult)
	for name, calls := range histories {
		results[name] = check(calls)
	}
	if err := json.NewEncoder(os.Stdout).Encode(results); err != nil {
		log.Fatalf("writing the results: %v", err)
	}
}
