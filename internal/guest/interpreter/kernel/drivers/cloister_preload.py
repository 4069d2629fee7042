"""Prepares the kernel for a template's checkpoint. Each sandbox has its own copy of the memory that warm_up writes."""
import gc
import io
import marshal
import sys
import types

import matplotlib.pyplot as plt
import pandas

import cloister_libraries

TYPICAL_CELL = r"""
import io
import pandas as pd

frame = pd.read_csv(io.StringIO("s,n,x\na,3,0.5\nb,4,1.5"))
table = frame.groupby("s").mean().head()
number = pd.DataFrame({"n": [3, 4]}).n.sum()
"""
CALLS_TO_SPECIALIZE = 8  # Python then rewrites a function's bytecode.

# If these were freed, new objects would be scattered over their pages.
fillers, replaced_code = [], {}


def warm_up(shell):
    """Does the work of a typical first cell, and changes none of the user's variables."""
    variables = {}
    tree = shell.compile.ast_parse(shell.transform_cell(TYPICAL_CELL))
    exec(shell.compile(tree, "<warm-up>", "exec"), variables)
    shell.display_formatter.format(variables["table"])
    return variables["number"]


def preload(shell):
    """Does the slow first-time work of the usual libraries."""
    frame = pandas.read_csv(io.StringIO("a,b\n1,2.5"))
    for value in (frame.describe(), frame.plot().figure):
        shell.display_formatter.format(value)
    plt.close("all")
    cloister_libraries.detach_from_files()
    gc.collect()
    fill_free_blocks()
    sys._clear_type_cache()  # Replacing an entry writes to its name.
    gather_code(lambda: shell.run_cell("get_ipython().kernel.warm_up()"))
    for _ in range(CALLS_TO_SPECIALIZE):
        warm_up(shell)
    gc.freeze()  # A collection would write to, and so copy, the pages that sandboxes share.


def fill_free_blocks():
    """Occupies the free blocks between old objects, so that new objects are on adjacent pages."""
    fillers.extend(map(float, range(10_000)))  # smaller than any bytes object
    for size in range(48, 513, 16):
        fillers.extend(b"x" * (size - sys.getsizeof(b"")) for _ in range((256 << 10) // size))


def gather_code(work):
    """Moves the code that work runs to adjacent pages. Python writes to a code object at each call."""
    sys.setprofile(lambda frame, *_: replaced_code.setdefault(id(frame.f_code), frame.f_code))
    work()
    sys.setprofile(None)
    copies = {key: marshal.loads(marshal.dumps(code)) for key, code in replaced_code.items()}
    for function in gc.get_objects():
        if type(function) is types.FunctionType and id(function.__code__) in copies:
            function.__code__ = copies[id(function.__code__)]
