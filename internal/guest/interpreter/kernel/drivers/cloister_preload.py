"""Prepares the kernel for a template's checkpoint. Each sandbox has its own copy of the memory that warm_up writes."""
import gc
import io

import matplotlib.pyplot as plt
import pandas

TYPICAL_CELL = r"""
import io
import pandas as pd

frame = pd.read_csv(io.StringIO("s,n,x\na,3,0.5\nb,4,1.5"))
table = frame.groupby("s").mean().head()
number = pd.DataFrame({"n": [3, 4]}).n.sum()
"""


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
    gc.collect()
    gc.freeze()  # A collection would write to, and so copy, the pages that sandboxes share.
