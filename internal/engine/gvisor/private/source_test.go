package private

import (
	"bytes"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/constant"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"

	"gvisor.dev/gvisor/pkg/sentry/kernel"
)

// sources type-checks packages from their source, because export data omits unexported names.
type sources struct {
	t        *testing.T
	files    *token.FileSet
	listed   map[string]listing
	checked  map[string]*types.Package
	importer types.Importer
	// syntax and info describe this package.
	syntax []*ast.File
	info   types.Info
}

type listing struct {
	ImportPath, Dir, Export string
	GoFiles                 []string
}

const self = "github.com/cloister-dev/cloister/internal/engine/gvisor/private"

func loadSources(t *testing.T) *sources {
	t.Helper()
	out, err := exec.Command("go", "list", "-e", "-export", "-deps", "-json=ImportPath,Dir,Export,GoFiles", "..").Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	s := &sources{t: t, files: token.NewFileSet(), listed: map[string]listing{}, checked: map[string]*types.Package{}}
	for d := json.NewDecoder(bytes.NewReader(out)); d.More(); {
		var l listing
		if err := d.Decode(&l); err != nil {
			t.Fatal(err)
		}
		s.listed[l.ImportPath] = l
	}
	s.importer = importer.ForCompiler(s.files, "gc", func(path string) (io.ReadCloser, error) { return os.Open(s.listed[path].Export) })
	s.info.Types = map[ast.Expr]types.TypeAndValue{}
	s.syntax = s.check(self, &s.info)
	return s
}

func (s *sources) check(path string, info *types.Info) (syntax []*ast.File) {
	for _, name := range s.listed[path].GoFiles {
		f, err := parser.ParseFile(s.files, filepath.Join(s.listed[path].Dir, name), nil, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			s.t.Fatal(err)
		}
		syntax = append(syntax, f)
	}
	p, err := (&types.Config{Importer: s.importer, IgnoreFuncBodies: true}).Check(path, s.files, syntax, info)
	if err != nil {
		s.t.Fatalf("check %s: %v", path, err)
	}
	s.checked[path] = p
	return syntax
}

// lookup finds a name such as pkg/lisafs.Server, followed by any direct fields or a method. It returns nil if there is none.
func (s *sources) lookup(name string) types.Object {
	parts := strings.Split(strings.NewReplacer("(*", "", ")", "").Replace(name), ".")
	path := modulePrefix + parts[0]
	if s.checked[path] == nil {
		s.check(path, nil)
	}
	o := s.checked[path].Scope().Lookup(parts[1])
	for _, part := range parts[2:] {
		if o == nil {
			return nil
		}
		named, ok := types.Unalias(o.Type()).(*types.Named)
		if !ok {
			return nil
		}
		var index []int
		if o, index, _ = types.LookupFieldOrMethod(named, true, named.Obj().Pkg(), part); len(index) != 1 {
			return nil
		}
	}
	return o
}

// compare describes how gVisor's declaration differs from ours, or returns "". ours may be nil, and spelling may be empty.
func (s *sources) compare(name string, ours types.Type, spelling string) string {
	o := s.lookup(name)
	if o == nil {
		return "gVisor has no " + name
	}
	theirs := types.TypeString(o.Type(), func(p *types.Package) string {
		if p == o.Pkg() {
			return ""
		}
		return p.Name()
	})
	if spelling != "" && theirs != spelling {
		return fmt.Sprintf("%s has type %s, want %s", name, theirs, spelling)
	}
	if ours != nil && !mirrors(ours, o.Type()) {
		return fmt.Sprintf("%s has type %s, whose layout is not that of %s", name, theirs, ours)
	}
	return ""
}

func sameName(a, b types.Type) bool { return types.Unalias(a).String() == types.Unalias(b).String() }

// comparing has the types that mirrors is comparing, because a struct can refer to itself.
var comparing = map[[2]types.Type]bool{}

// mirrors reports whether ours can stand for theirs. Our copy of a struct has the same field names, apart from case.
func mirrors(ours, theirs types.Type) bool {
	if _, isFunc := ours.(*types.Signature); !isFunc && sameName(ours, theirs) {
		return true
	}
	if named, ok := types.Unalias(ours).(*types.Named); ok {
		if named.Obj().Pkg() == nil || named.Obj().Pkg().Path() != self {
			return false
		}
		pair := [2]types.Type{ours, theirs}
		if comparing[pair] {
			return true
		}
		comparing[pair] = true
		defer delete(comparing, pair)
	}
	switch a := ours.Underlying().(type) {
	case *types.Basic:
		if a.Kind() == types.UnsafePointer {
			_, ok := theirs.(*types.Pointer)
			return ok || strings.HasPrefix(theirs.String(), "sync/atomic.Pointer[")
		}
		b, ok := theirs.Underlying().(*types.Basic)
		sizes := types.SizesFor("gc", runtime.GOARCH)
		return ok && a.Info()&b.Info()&types.IsInteger != 0 && sizes.Sizeof(a) == sizes.Sizeof(b)
	case *types.Pointer:
		b, ok := theirs.(*types.Pointer)
		return ok && mirrors(a.Elem(), b.Elem())
	case *types.Slice:
		b, ok := theirs.(*types.Slice)
		return ok && mirrors(a.Elem(), b.Elem())
	case *types.Array:
		b, ok := theirs.Underlying().(*types.Array)
		return ok && a.Len() == b.Len() && mirrors(a.Elem(), b.Elem())
	case *types.Map:
		b, ok := theirs.(*types.Map)
		return ok && mirrors(a.Key(), b.Key()) && mirrors(a.Elem(), b.Elem())
	case *types.Struct:
		b, ok := theirs.Underlying().(*types.Struct)
		return ok && slices.EqualFunc(slices.Collect(a.Fields()), slices.Collect(b.Fields()), func(x, y *types.Var) bool {
			return strings.EqualFold(x.Name(), y.Name()) && mirrors(x.Type(), y.Type())
		})
	case *types.Signature:
		b, ok := theirs.(*types.Signature)
		return ok && a.Results().Len() == b.Results().Len() &&
			slices.EqualFunc(operands(a), operands(b), func(x, y *types.Var) bool { return mirrors(x.Type(), y.Type()) })
	}
	return false
}

func operands(f *types.Signature) (all []*types.Var) {
	if f.Recv() != nil {
		all = append(all, f.Recv())
	}
	return slices.AppendSeq(slices.AppendSeq(all, f.Params().Variables()), f.Results().Variables())
}

// compareField checks a call of field, opaque or mirrored. ok is false for any other call.
func (s *sources) compareField(call *ast.CallExpr) (problem string, ok bool) {
	result, _ := s.info.TypeOf(call).(*types.Named)
	if result == nil || result.Obj().Name() != "Field" && result.Obj().Name() != "Opaque" {
		return "", false
	}
	var args [3]string
	for i, arg := range call.Args {
		args[i] = constant.StringVal(s.info.Types[arg].Value)
	}
	var ours types.Type
	if result.TypeArgs().Len() > 0 {
		ours = result.TypeArgs().At(0)
	}
	name := args[0] + "." + args[1]
	if o := s.lookup(name); o != nil && args[2] == "" && !sameName(ours, o.Type()) {
		return fmt.Sprintf("%s has type %s, want %s", name, o.Type(), ours), true
	}
	return s.compare(name, ours, args[2]), true
}

// maxPrivateNames caps the fields and symbols that this package reaches, because any gVisor update can break each of them. Lower it when you
// remove one. Before you raise it, look for an exported way.
const maxPrivateNames = 249

func TestMatchesGVisor(t *testing.T) {
	s := loadSources(t)
	ours := func(name string) types.Type { return s.checked[self].Scope().Lookup(name).Type() }
	fields, symbols := 0, 0
	for _, file := range s.syntax {
		for node := range ast.Preorder(file) {
			problem := ""
			switch node := node.(type) {
			case *ast.CallExpr:
				var ok bool
				if problem, ok = s.compareField(node); ok {
					fields++
				}
			case *ast.Comment:
				if words := strings.Fields(node.Text); words[0] == "//go:linkname" {
					problem = s.compare(strings.TrimPrefix(words[2], modulePrefix), ours(words[1]), "")
					symbols++
				}
			}
			if at := s.files.Position(node.Pos()); problem != "" {
				t.Errorf("%s:%d: %s", filepath.Base(at.Filename), at.Line, problem)
			}
		}
	}
	if fields != len(members) || symbols == 0 {
		t.Errorf("checked %d of %d fields, and %d symbols", fields, len(members), symbols)
	}
	if fields+symbols > maxPrivateNames {
		t.Errorf("the engine reaches %d private names of gVisor; want at most %d", fields+symbols, maxPrivateNames)
	}
	for theirs, wrong := range map[string]string{
		"pkg/sentry/mm.(*pmaSet).Missing":     "ClearPMAs",
		"pkg/sentry/mm.(*pmaSet).Isolate":     "FirstPMA",
		"pkg/sentry/mm.(*pmaSet).ExportSlice": "ExportAccounts",
	} {
		if s.compare(theirs, ours(wrong), "") == "" {
			t.Errorf("the comparison accepts %s for %s", wrong, theirs)
		}
	}
}

func TestNoAccessElsewhere(t *testing.T) {
	access := regexp.MustCompile(`go:linkname|\.FieldByName\(|\.MethodByName\(`)
	err := filepath.WalkDir("..", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".go" || filepath.Dir(path) == "../private" {
			return err
		}
		source, err := os.ReadFile(path)
		if found := access.Find(source); found != nil {
			t.Errorf("%s uses %s: declare the name in package private", path, found)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestMismatchIsAnError(t *testing.T) {
	for name, m := range map[string]*member{
		"struct":  {owner: memoryFile, path: "updateMu"},
		"name":    {owner: timekeeper, path: "missing"},
		"type":    {owner: timekeeper, path: "updateMu", want: reflect.TypeFor[int]()},
		"pointer": {owner: timekeeper, path: "clocks.monotonic"},
	} {
		if m.bind(reflect.TypeFor[*kernel.Timekeeper]()) == nil {
			t.Errorf("bind with a wrong %s succeeded", name)
		}
	}
	if Bind(t) == nil {
		t.Error("Bind accepted a struct without listed fields")
	}
}
