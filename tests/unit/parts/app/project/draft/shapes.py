"""Small projects in the shapes that public ones have."""

from collections.abc import Mapping

from flightmode.parts.app.project.draft.choose_dockerfile import choose_dockerfile
from flightmode.parts.app.project.draft.describe_project import describe_image, describe_project
from flightmode.parts.app.project.draft.description import ProjectDescription
from flightmode.parts.app.project.rules.committed_files import ProjectFiles

BASE = "FROM python\nWORKDIR /app\nCOPY . .\n"
SERVES = f'{BASE}CMD ["serve"]\n'
WEB = "services:\n  web:\n    build: .\n"
STORES = "  pg: {image: 'postgres:18'}\n  kv: {image: 'valkey/valkey:9'}\n  find: {image: opensearch}\n"
DJANGO = {
    "requirements.txt": "Django==5.2\npsycopg==3.2\n",
    "manage.py": 'os.environ.setdefault("DJANGO_SETTINGS_MODULE", "site_.settings")',
    "site_/wsgi.py": "application = get_wsgi_application()",
    "site_/settings.py": """
BASE_DIR = Path(__file__).resolve().parent.parent
SECRET_KEY = envsecret("SIGNING", "weak")
S3_SECRET_KEY = envsecret("S3_SECRET_KEY")
MAIL_HOST = os.environ["MAIL_HOST"]
DEBUG = envbool("DEBUG", "True")
ALLOWED_HOSTS = os.getenv("HOSTS", "").split(" ")
SITE_ROOT = os.getenv("SITE_ROOT", "http://localhost:8000")
INSTALLED_APPS = ["django.contrib.staticfiles", "compressor"]
COMPRESS_OFFLINE = True
STATIC_URL = "static/"
STATIC_ROOT = BASE_DIR / "collected"
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3"}}
if os.getenv("DB") == "postgres":
    DATABASES = {"default": {"HOST": os.getenv("WHERE"), "PASSWORD": os.environ["DB_PASS"]}}
""",
}
FLASK = {
    "requirements.txt": "flask\nflask-sqlalchemy\nflask-migrate\npsycopg[binary]\ncelery\n",
    "hats/__init__.py": """
def create_app(stage=None):
    app = Flask(__name__)
    app.config.from_object(STAGES[os.getenv("FLASK_CONFIG") or "default"])
    return app
""",
    "hats/config.py": """
class Config:
    SECRET_KEY = os.environ.get("SECRET_KEY") or "weak"
    SQLALCHEMY_DATABASE_URI = os.environ.get("HATS_DB") or "sqlite:///hats.db"
    CELERY = {"broker_url": os.getenv("REDIS_URL", "redis://"), "beat_schedule": {}}
class TestConfig(Config):
    SQLALCHEMY_DATABASE_URI = os.environ["OTHER"]
STAGES = {"default": Config, "production": Config}
""",
    "hats/tasks.py": "plain = Celery()",
    "make_celery.py": 'flask_app = create_app()\ncelery_app = flask_app.extensions["celery"]',
    "migrations/env.py": "from alembic import context\nfrom flask import current_app",
}
FASTAPI = {
    ".env": "STAGE=development\nTITLE=Hats\nSECRET_KEY=changethis\nOWNER=jo@example.com\n",
    "bun.lock": "",
    "frontend/package.json": '{"scripts": {"build": "vite build"}}',
    "frontend/vite.config.ts": 'export default { build: { outDir: "../api/app/web" } }',
    "frontend/.env": "VITE_API=http://localhost:8000/v1",
    "api/pyproject.toml": '[project]\ndependencies = ["fastapi", "sqlalchemy", "asyncpg"]',
    "api/alembic.ini": "",
    "api/alembic/env.py": "from alembic import context\nfrom app.config import settings",
    "api/app/__init__.py": "",
    # The first lines are too new for Python 3.11.
    "api/app/main.py": "type Id = int\ndef first[T](x: T):\n    pass\napi = FastAPI()",
    "api/app/config.py": """
class Settings(BaseSettings):
    STAGE: Literal["development"] | None = None
    title: str
    SECRET_KEY: str
    OWNER: EmailStr
    DATABASE_URL: PostgresDsn
engine = create_async_engine(Settings().DATABASE_URL)
""",
}


def describe(files: Mapping[str, str], directory: str = ".") -> ProjectDescription:
    project = ProjectFiles({path: text.encode() for path, text in files.items()}, directory)
    return describe_project(project, ("a.test", "b.test"))


def draft_image(files: Mapping[str, str]) -> ProjectDescription:
    project = ProjectFiles({path: text.encode() for path, text in {"Dockerfile": SERVES, **files}.items()})
    image, reasons = choose_dockerfile(project)
    assert image, reasons
    draft = describe_image(project, image, {}, ("a.test",))
    assert not draft.unreadable
    return draft


def said(draft: ProjectDescription) -> str:
    return "\n".join((*draft.left_out, *draft.gaps, *draft.start_gaps))
