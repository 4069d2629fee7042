"""Adds the formats json, data and chart to results, and displays Pillow images that are shown or saved."""
import datetime
import functools
import math
import os
import sys

from IPython.core.formatters import BaseFormatter
from IPython.display import display

MAX_VALUES = 1_000_000  # of a DataFrame's data. More would take seconds, and soon exceed the limit of an output.
PNG_MODES = ("1", "L", "LA", "I", "I;16", "P", "RGB", "RGBA")


def plain(value):
    """Converts a value to what JSON can represent."""
    if value is None or isinstance(value, (str, int)):
        return value
    if isinstance(value, float):
        return value if math.isfinite(value) else None
    if isinstance(value, dict):
        return {str(plain(key)): plain(item) for key, item in value.items()}
    if isinstance(value, (list, tuple, set)):
        return [plain(item) for item in value]
    kind = type(value).__name__
    if kind in ("NaTType", "NAType"):
        return None
    if isinstance(value, (datetime.date, datetime.time)):
        return value.isoformat()
    if type(value).__module__.startswith("numpy") and hasattr(value, "tolist") and kind != "datetime64":
        return plain(value.tolist())
    return str(value)


def columns(frame):
    if frame.size > MAX_VALUES:
        raise ValueError(f"it has more than {MAX_VALUES:,} values")
    data = {}
    for label, column in frame.items():
        name, repeats = str(plain(label)), 0
        while name in data:  # numbered as by read_csv
            repeats += 1
            name = f"{plain(label)}.{repeats}"
        data[name] = column.tolist()
    return data


def chart(figure):
    import cloister_charts

    return cloister_charts.describe(figure)


class Formatter(BaseFormatter):
    """Formats the instances of some classes, without importing their module."""

    def __init__(self, module, classes, convert):
        super().__init__()
        self.module, self.classes, self.convert = module, classes, convert

    def __call__(self, value):
        module = sys.modules.get(self.module)
        if not any(isinstance(value, getattr(module, name, ())) for name in self.classes):
            return None
        try:
            return plain(self.convert(value))
        except Exception as error:  # The cell itself has succeeded.
            print(f"The data of this {type(value).__name__} was not extracted: {error!r}", file=sys.stderr)
            return None


def display_images():
    try:
        from PIL.Image import Image
    except ImportError:
        return
    original, to_png = Image.save, Image._repr_png_

    @functools.wraps(original)
    def save(image, fp, *args, **kwargs):
        original(image, fp, *args, **kwargs)
        by_cell = sys._getframe(1).f_globals.get("__name__") == "__main__"  # savefig would display each figure twice
        if by_cell and isinstance(fp, (str, os.PathLike)):
            display(image)

    Image.save = save
    Image._repr_png_ = lambda image: to_png(image if image.mode in PNG_MODES else image.convert("RGBA"))
    Image.show = lambda image, *args, **kwargs: display(image)


def format_scalars_as_text(display_formatter):
    """Formats a number or a string only as text, unless the user has registered another format."""
    original, formatters = display_formatter.format, display_formatter.formatters

    def has_printer(formatter, kind):
        return any(base in formatter.type_printers for base in kind.__mro__) or formatter.deferred_printers

    def format_value(value, include=None, exclude=None):
        if include is None and type(value) in (bool, int, float, str):
            include = [mime for mime, f in formatters.items() if mime == "text/plain" or mime not in standard or has_printer(f, type(value))]
        return original(value, include, exclude)

    standard = set(formatters)
    display_formatter.format = format_value


def install(shell):
    shell.display_formatter.formatters.update({
        "application/vnd.cloister.json+json": Formatter("builtins", ["list", "dict"], lambda value: value),
        "application/vnd.cloister.data+json": Formatter("pandas", ["DataFrame"], columns),
        "application/vnd.cloister.chart+json": Formatter("matplotlib.figure", ["Figure"], chart),
    })
    format_scalars_as_text(shell.display_formatter)
    display_images()
