package recipe

import "slices"

// Implicit is whether a Dockerfile parser has added a step for E2B's defaults. ParseDockerfile and the SDKs add the same steps.
type Implicit uint8

// The kinds of step.
const (
	Explicit Implicit = iota
	AlwaysImplicit
	// ImplicitWithoutUser marks steps that a Dockerfile can only have if the account DefaultUser exists.
	ImplicitWithoutUser
)

// ImplicitSteps classifies the steps of one stage. A parser starts with USER root and WORKDIR /. If the Dockerfile sets neither, it ends with
// USER user and WORKDIR /home/user. Harbor cannot see the image's settings, and follows those with USER root and WORKDIR /.
func ImplicitSteps(steps []Step) []Implicit {
	kinds := make([]Implicit, len(steps))
	is := func(i int, kind, arg string) bool {
		return i >= 0 && i < len(steps) && steps[i].Type == kind && steps[i].Args[0] == arg
	}
	if !is(0, User, "root") || !is(1, WorkDir, "/") {
		return kinds
	}
	kinds[0], kinds[1] = AlwaysImplicit, AlwaysImplicit
	next := func(from int, match func(Step) bool) int {
		if i := slices.IndexFunc(steps[from:], match); i >= 0 {
			return from + i
		}
		return len(steps)
	}
	user, dir := next(2, func(s Step) bool { return s.Type == User }), next(2, func(s Step) bool { return s.Type == WorkDir })
	hasUser, hasDir := is(user, User, DefaultUser), is(dir, WorkDir, "/home/"+DefaultUser) && dir > user
	after := user + 1 // the first step after the parser's
	if hasDir && (!hasUser || dir == after) {
		after = dir + 1
	}
	if hasUser {
		if kinds[user] = ImplicitWithoutUser; is(after, User, "root") {
			kinds[user], kinds[after] = AlwaysImplicit, AlwaysImplicit
			after++
		}
	}
	switch {
	case hasDir && is(after, WorkDir, "/") && after <= dir+2:
		kinds[dir], kinds[after] = AlwaysImplicit, AlwaysImplicit
	case hasDir && (dir == len(steps)-1 || kinds[dir-1] == ImplicitWithoutUser):
		kinds[dir] = ImplicitWithoutUser
	}
	return kinds
}
