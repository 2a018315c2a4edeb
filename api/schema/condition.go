package schema

import (
	"cmp"
	"fmt"

	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// The types of the conditions that every resource has. See argonv1.Condition.
const (
	Ready  = "ready"
	Failed = "failed"
)

// Condition returns a condition of a resource, or nil.
func Condition(r Object, conditionType string) *argonv1.Condition {
	_, all := At(r, "status.conditions")
	for i := range all.List().Len() {
		if c := all.List().Get(i).Message().Interface().(*argonv1.Condition); c.GetType() == conditionType {
			return c
		}
	}
	return nil
}

// Failure returns an error that describes why a resource has failed, or nil if it has not.
func Failure(r Object) error {
	failed := Condition(r, Failed)
	if !failed.GetHolds() {
		return nil
	}
	return fmt.Errorf("%s %s: %s", Noun(KindOf(r)), r.GetMeta().GetName(), failed.GetMessage())
}

// SetConditions sets the conditions of a resource. The arguments say what the resource is waiting for and why it has
// failed. It is ready if both are empty.
func SetConditions(r Object, pending, failure string) {
	if r.GetMeta().GetDeleting() {
		pending = "being removed"
	}
	generation := r.GetMeta().GetGeneration()
	status := r.ProtoReflect().Mutable(r.ProtoReflect().Descriptor().Fields().ByName("status")).Message()
	list := status.Mutable(status.Descriptor().Fields().ByName("conditions")).List()
	list.Truncate(0)
	for _, c := range []*argonv1.Condition{
		{Type: Ready, Holds: pending+failure == "", Message: cmp.Or(failure, pending), ObservedGeneration: generation},
		{Type: Failed, Holds: failure != "", Message: failure, ObservedGeneration: generation},
	} {
		list.Append(protoreflect.ValueOfMessage(c.ProtoReflect()))
	}
}
